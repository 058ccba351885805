//! Tells the user what becomes of the head of the initial weights. The workers apply the same rules.

use coordinator_core::words::few;
use input::text::printable;
use settings::training::Head;
use weight_files::matching_rows;

use crate::weights::weight_check::FileHead;

/// Describes how a run with these `classes` and `--head kind` uses the head in `file`. Returns `None` in the usual
/// case, in which a head without class names is replaced. `noun` is what the objective calls its outputs.
pub(crate) fn describe(
    file: &FileHead,
    kind: Head,
    classes: &[String],
    noun: &str,
) -> Option<String> {
    let text = match (&file.names, kind) {
        (None, Head::Probe | Head::Multilayer) => return None,
        (None, _) if file.rows != classes.len() => return None,
        (None, _) => format!(
            "the file has no class names, so its head is kept and its {} outputs are matched with the classes by \
             position ({}); if they are other classes, --head probe fits a new head",
            file.rows,
            few(classes)
        ),
        (Some(_), Head::Probe | Head::Multilayer) => {
            "the linear probe replaces the file's head".to_owned()
        }
        (Some(names), _) => by_name(names, kind, classes, noun),
    };
    Some(printable(&format!("weights: {text}")))
}

fn by_name(names: &[String], kind: Head, classes: &[String], noun: &str) -> String {
    let (new, dropped) = (absent(classes, names), absent(names, classes));
    let started = match kind {
        Head::Random => "initialized randomly",
        _ => "fitted",
    };
    let kept = match classes.len() - new.len() {
        0 => {
            let names = few(names);
            return format!(
                "the file's head is for other {noun} ({names}), so a new one is {started}"
            );
        }
        _ if new.is_empty() => format!("all {}", classes.len()),
        kept => format!("{kept} of {}", classes.len()),
    };
    let mut text = format!("the head is kept for {kept} {noun}, matched by name");
    if !new.is_empty() {
        text += &format!("; it is {started} for {}", few(&new));
    }
    if !dropped.is_empty() {
        text += &format!("; the data has no {}", few(&dropped));
    }
    text
}

/// Returns the `classes` that are not among `others`.
fn absent<'a>(classes: &'a [String], others: &[String]) -> Vec<&'a String> {
    let rows = classes.iter().zip(matching_rows(others, classes));
    rows.filter_map(|(class, row)| row.is_none().then_some(class))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_relation_between_the_classes_has_its_line() {
        let list = |names: &str| names.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let line = |names: Option<&str>, kind, classes| {
            let file = FileHead {
                rows: 3,
                names: names.map(list),
            };
            describe(&file, kind, &list(classes), "classes")
        };
        #[rustfmt::skip]
        let named = [
            (Head::Soft, "c a b", "the head is kept for all 3 classes, matched by name"),
            (Head::Random, "c a", "the head is kept for all 2 classes, matched by name; the data has no b"),
            (Head::Fitted, "a b c d", "the head is kept for 3 of 4 classes, matched by name; it is fitted for d"),
            (Head::Random, "b c x\n", "the head is kept for 2 of 3 classes, matched by name; it is initialized randomly for x\\n; the data has no a"),
            (Head::Soft, "x y z", "the file's head is for other classes (a, b, c), so a new one is fitted"),
            (Head::Probe, "a b c", "the linear probe replaces the file's head"),
        ];
        for (kind, classes, expected) in named {
            assert_eq!(
                line(Some("a b c"), kind, classes).unwrap(),
                format!("weights: {expected}")
            );
        }
        let positional = line(None, Head::Soft, "x y z").unwrap();
        crate::assert_contains(&positional, &["no class names", "by position (x, y, z)"]);
        assert_eq!(line(None, Head::Soft, "x y"), None);
        assert_eq!(line(None, Head::Probe, "x y z"), None);
    }
}
