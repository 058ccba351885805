//! Matches the rows of a pretrained head with the classes of a data set by name.

use models::Model;
use models::state_dict::plan_load;
use tch::{Device, Tensor};
use weight_files::matching_rows;

use crate::model::state::shapes;

/// An image size that every model accepts. The names of the tensors do not depend on it.
const ANY_SIZE: u32 = 224;

/// Rearranges the head in a weight file's `entries`, whose rows are the classes `names`, into a head for `classes`.
/// A class that the file lacks gets its row in `head`, the weight and bias of a `model`. Entries that have no head with
/// a row for each name stay as they are.
pub fn match_head_by_name(
    head: [Tensor; 2],
    model: Model,
    entries: &mut [(String, Tensor)],
    names: &[String],
    classes: &[String],
) {
    let plan = plan_load(model, Some(names.len()), &shapes(entries));
    let Some(plan) = plan.ok().filter(|plan| plan.loads_classifier) else {
        return;
    };
    let rows = (0_i64..).zip(matching_rows(names, classes));
    let (to, from): (Vec<i64>, Vec<i64>) = rows
        .filter_map(|(to, from)| Some((to, from? as i64)))
        .unzip();
    let [to, from] = [to, from].map(|rows| Tensor::from_slice(&rows));
    let parts = model.architecture(ANY_SIZE).classifier_names();
    for (part, own) in parts.iter().zip(head) {
        let mut entries = entries.iter_mut();
        if let Some((_, tensor)) = entries.find(|(name, _)| plan.names.get(name) == Some(part)) {
            let matched = tensor.index_select(0, &from).to_kind(own.kind());
            *tensor = own.to_device(Device::Cpu).index_copy(0, &to, &matched);
        }
    }
}
