//! Validation after an epoch. A rank may first [recompute BatchNorm's statistics](precise_batch_norm). It then
//! [evaluates](evaluate) its chunks, and adds the sums that the coordinator needs for [`calibration`].

mod calibration;
pub(super) mod evaluate;
pub(super) mod precise_batch_norm;
