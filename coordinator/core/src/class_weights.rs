//! Class weights for the loss, which make every class count equally on an imbalanced training set.

/// The loss weight of each class, and the total weight of each global batch.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ClassWeights {
    /// The weight of each class, 0 for a class without images. Empty if the loss is unweighted.
    pub of_classes: Vec<f64>,
    /// For each step, the sum of the sample weights over all ranks: the denominator of the weighted mean.
    pub of_batches: Vec<f64>,
}

/// Returns scikit-learn's `balanced` class weights: the mean class size divided by each class's size.
/// `labels` are the labels of the training set.
pub fn balanced(classes: usize, labels: impl Iterator<Item = u32>) -> Vec<f64> {
    let mut counts = vec![0_u32; classes];
    for label in labels {
        if let Some(count) = counts.get_mut(label as usize) {
            *count += 1;
        }
    }
    let present = counts.iter().filter(|count| **count > 0).count();
    let images: u32 = counts.iter().sum();
    let mean = f64::from(images) / present.max(1) as f64;
    let weight = |count| match count {
        0 => 0.0,
        count => mean / f64::from(count),
    };
    counts.into_iter().map(weight).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_classes_weigh_alike_and_the_mean_weight_is_one() {
        let labels = [0, 0, 0, 0, 0, 0, 1, 1, 3];
        let weights = balanced(4, labels.into_iter());
        assert_eq!(weights, [0.5, 1.5, 0.0, 3.0]);
        let sum: f64 = labels.iter().map(|label| weights[*label as usize]).sum();
        assert_eq!(sum, 9.0);
    }
}
