//! The values of `--layer-lr`: the presets, and how a list is read and written. How the learning
//! rates change over the epochs is the schedule's business.

use coordinator_core::schedule::{GroupLrs, PARAMETER_GROUPS, by_group};

/// The recipe's ladder for pretrained weights: exponential from 1e-5 to 1e-3, since early layers
/// already hold general features that large steps would destroy.
pub const NOTEBOOK: GroupLrs = [1e-5, 1e-5, 4.64e-5, 2.15e-4, 1e-3, 1e-3];

/// For a head that is fitted to pretrained weights: 1e-3 undoes that, and with 1e-4 the other layers learn less.
pub const FITTED: GroupLrs = [3e-4; PARAMETER_GROUPS.len()];

/// For a soft head, which larger steps would make sure before the other layers have learnt.
pub const SOFT: GroupLrs = [1e-4, 1e-4, 1e-4, 1e-4, 1.5e-4, 1.5e-4];

/// The recipe's shorthand in words, 1e-6 to 1e-3 in decades. It names four values for six groups;
/// they take the four rungs of [`NOTEBOOK`], which shares one rung between stem and layer1 and
/// one between layer4 and fc.
pub const README: GroupLrs = [1e-6, 1e-6, 1e-5, 1e-4, 1e-3, 1e-3];

/// One learning rate for all, for training from random weights: every layer has all to learn.
pub const SCRATCH: GroupLrs = [1e-3; PARAMETER_GROUPS.len()];

/// Reads one learning rate for all groups (`1e-3` or `uniform=1e-3`), a preset (`notebook`, `readme`,
/// `scratch`), or a list (`stem=1e-5,fc=1e-3`); groups that a list leaves out keep their learning rate in `base`.
pub fn parse(text: &str, base: GroupLrs) -> Result<GroupLrs, String> {
    match text.trim() {
        "auto" => return Ok(base),
        "notebook" => return Ok(NOTEBOOK),
        "readme" => return Ok(README),
        "scratch" => return Ok(SCRATCH),
        _ => {}
    }
    if let Ok(lr) = text.trim().parse() {
        return Ok([lr; PARAMETER_GROUPS.len()]);
    }
    let mut lrs = base;
    let mut seen = [false; PARAMETER_GROUPS.len()];
    for item in text.split(',') {
        let (group, lr) = item.split_once('=').ok_or(
            "must be a number, a preset (auto, notebook, readme, scratch), or a list of GROUP=LR",
        )?;
        let (group, lr) = (group.trim(), lr.trim());
        let lr: f64 = lr
            .parse()
            .map_err(|_| format!("must have a number for {group}"))?;
        if group == "uniform" {
            if text.contains(',') {
                return Err("must have uniform=LR alone".to_owned());
            }
            return Ok([lr; PARAMETER_GROUPS.len()]);
        }
        let known = PARAMETER_GROUPS.iter().zip(&mut lrs).zip(&mut seen);
        let mut named = known.filter(|((known, _), _)| **known == group);
        let Some(((_, place), seen)) = named.next() else {
            return Err(format!(
                "must name groups of {}",
                PARAMETER_GROUPS.join(", ")
            ));
        };
        if std::mem::replace(seen, true) {
            return Err(format!("must name {group} once"));
        }
        *place = lr;
    }
    Ok(lrs)
}

/// As short as [`parse`] reads it back, to three digits.
pub fn shortest(lrs: GroupLrs) -> String {
    let lrs = lrs.map(|lr| format!("{lr:.2e}").parse().unwrap_or(lr));
    if lrs == NOTEBOOK {
        "notebook".to_owned()
    } else if lrs.iter().all(|lr| lr == &lrs[0]) {
        format!("uniform={:e}", lrs[0])
    } else {
        format(lrs)
    }
}

/// The full list, which [`parse`] reads back to equal values.
pub fn format(lrs: GroupLrs) -> String {
    let items: Vec<_> = by_group(lrs)
        .map(|(group, lr)| format!("{group}={lr:e}"))
        .collect();
    items.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn presets_lists_and_round_trip() {
        let parse = |text| super::parse(text, NOTEBOOK);
        assert_eq!(parse("readme").unwrap(), README);
        for uniform in ["uniform=0.01", "0.01", " 1e-2"] {
            assert_eq!(parse(uniform).unwrap(), [0.01; 6]);
        }
        assert_eq!(
            parse("stem=0, fc=2e-3").unwrap(),
            [0.0, 1e-5, 4.64e-5, 2.15e-4, 1e-3, 2e-3]
        );
        assert_eq!(super::parse(&format(NOTEBOOK), SCRATCH).unwrap(), NOTEBOOK);
        for (wrong, reason) in [
            ("notebok", "a preset (auto"),
            ("conv1=1e-3", "groups of stem, layer1"),
            ("fc=fast", "a number for fc"),
            ("fc=1,fc=2", "name fc once"),
            ("fc=1,uniform=2", "uniform=LR alone"),
        ] {
            let message = parse(wrong).unwrap_err();
            assert!(message.contains(reason), "{wrong}: {message}");
        }
    }
}
