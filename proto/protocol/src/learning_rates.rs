//! Layer-wise learning rates.

use std::ops::Index;

/// The learning rate of each parameter group, with the group's name, from the input to the classifier.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct GroupLrs(Vec<(String, f64)>);

impl GroupLrs {
    /// Returns the same learning rate for all `groups`.
    pub fn uniform(groups: impl IntoIterator<Item = impl Into<String>>, lr: f64) -> Self {
        groups.into_iter().map(|group| (group, lr)).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, f64)> + Clone {
        self.0.iter().map(|(group, lr)| (group.as_str(), *lr))
    }

    pub fn groups(&self) -> impl Iterator<Item = &str> + Clone {
        self.iter().map(|(group, _)| group)
    }

    pub fn values(&self) -> impl Iterator<Item = f64> + Clone {
        self.iter().map(|(_, lr)| lr)
    }

    /// Returns the same groups with `change` applied to each learning rate.
    pub fn map(&self, mut change: impl FnMut(f64) -> f64) -> Self {
        self.iter().map(|(group, lr)| (group, change(lr))).collect()
    }
}

impl<S: Into<String>> FromIterator<(S, f64)> for GroupLrs {
    fn from_iter<I: IntoIterator<Item = (S, f64)>>(lrs: I) -> Self {
        let lrs = lrs.into_iter();
        Self(lrs.map(|(group, lr)| (group.into(), lr)).collect())
    }
}

impl Index<usize> for GroupLrs {
    type Output = f64;

    fn index(&self, group: usize) -> &f64 {
        &self.0[group].1
    }
}
