//! `--head multilayer`, and the defaults that it brings.

use clap::ValueEnum;
use settings::training::Head;

use super::{Given, key};

pub(super) const MULTILAYER: &str = "multilayer";

/// Whether this value of `--head` makes the first epoch a linear probe of any kind.
pub fn names_probe(head: &str) -> bool {
    Head::from_str(head, false).is_ok_and(Head::is_probe)
}

impl Given {
    pub fn has_multilayer_head(&self) -> bool {
        self.is(key::HEAD, MULTILAYER)
    }

    /// Whether the first epoch is a linear probe of any kind.
    pub fn probes_first(&self) -> bool {
        self.text(key::HEAD).is_some_and(|head| names_probe(&head))
    }
}

/// Adds the recipe and the precision of a multilayer head, unless the user has set them.
pub(super) fn fill(given: &mut Given) {
    if given.has_multilayer_head() {
        given.or(key::RECIPE, "probe");
        if given
            .text(key::PRECISION)
            .is_none_or(|precision| precision == "auto")
        {
            given.set(key::PRECISION, "fp32");
        }
    }
}
