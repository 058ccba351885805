//! Every consumer of a model follows its run's preprocessing.
