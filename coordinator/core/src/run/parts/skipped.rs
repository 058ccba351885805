//! The warning about the images that cannot be decoded.

use protocol::warning::{Warning, WarningKind};

use super::Files;

/// Returns a warning if any files are bad. It names the class that has lost the largest share of its images,
/// if that is far above the share of all.
pub(crate) fn warning(listing: &Files<'_>) -> Option<Warning> {
    let Files {
        all: files,
        classes,
        bad,
        ..
    } = *listing;
    let (first, error) = bad.first_key_value()?;
    let share = bad.len() as f64 / files.len() as f64;
    let cause = format!(
        "the run skipped {} of its images as missing or unreadable, which is {:.1} %, such as {} ({error})",
        bad.len(),
        100.0 * share,
        files.get(*first as usize)?.path
    );
    let remedy = "bad-files.jsonl lists them, so that you can repair or replace them";
    let overall =
        Warning::new(WarningKind::SkippedFiles, cause, remedy).with_share(bad.len(), files.len());

    let mut counts = vec![(0, 0); classes.len()];
    for (file, sample) in files.iter().zip(0..) {
        if let Some((skipped, all)) = counts.get_mut(file.label as usize) {
            *skipped += usize::from(bad.contains_key(&sample));
            *all += 1;
        }
    }
    let share_of = |(skipped, all): (usize, usize)| skipped as f64 / all.max(1) as f64;
    let worst = classes.iter().zip(counts);
    let worst = worst.max_by(|one, other| share_of(one.1).total_cmp(&share_of(other.1)));
    Some(match worst {
        Some((class, (skipped, all))) if skipped > 1 && share_of((skipped, all)) > 2.0 * share => {
            Warning {
                cause: format!(
                    "{}; the class {class} has lost {skipped} of {all}",
                    overall.cause
                ),
                // The share of all images would understate the effect.
                total: None,
                ..overall
            }
        }
        _ => overall,
    })
}

#[cfg(test)]
mod tests {
    use protocol::DataFile;

    use super::*;

    #[test]
    fn a_few_files_are_minor_unless_they_are_much_of_one_class() {
        let files = Vec::from_iter((0..200).map(|sample| DataFile {
            path: format!("{sample}.png"),
            label: u32::from(sample >= 195),
            ..DataFile::default()
        }));
        let classes = ["common", "rare"].map(str::to_owned);
        let warning = |bad: &[u32]| {
            let bad = bad.iter().map(|sample| (*sample, "is empty".to_owned()));
            warning(&Files {
                all: &files,
                checksums: &[],
                classes: &classes,
                bad: &bad.collect(),
            })
        };
        assert_eq!(warning(&[]), None);
        let spread = warning(&[3, 4, 5]).unwrap();
        assert!(spread.is_minor() && spread.cause.ends_with("1.5 %, such as 3.png (is empty)"));
        let rare = warning(&[197, 198, 199]).unwrap();
        assert!(!rare.is_minor() && rare.cause.ends_with("the class rare has lost 3 of 5"));
        assert_eq!(rare.count, Some(3));
    }
}
