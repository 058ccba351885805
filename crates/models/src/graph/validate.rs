//! Checks an untrusted architecture: its limits, its names, its operators, and that every reference has a target.
//! libtorch checks the shapes when a node runs.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use super::program::{Argument, BATCH_NORM, Node, Reference};
use super::{Graph, TracedStage};
use crate::role::Role;

/// The allowed overloads. None takes strides, changes an argument other than BatchNorm's statistics, or does IO.
static OPERATORS: LazyLock<HashSet<&str>> =
    LazyLock::new(|| include_str!("operators.txt").lines().collect());

const MAX_STAGES: usize = 32;
/// The limit on the nodes of all stages in both modes.
const MAX_NODES: usize = 100_000;
const MAX_FEATURES: usize = 1 << 18;
/// The limit on the elements of the state dict.
const MAX_WEIGHTS: usize = 1 << 30;
/// The limit on the elements of one tensor, and on those of any intermediate result for one image.
pub const MAX_ELEMENTS: usize = 1 << 28;

/// The role and the stage of each tensor that has been declared so far.
type Declared<'a> = HashMap<&'a str, (Role, &'a str)>;

fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

fn within(what: &str, count: usize, limit: usize) -> Result<(), String> {
    require((1..=limit).contains(&count), || {
        format!("the model has {count} {what}, and must have 1 to {limit}")
    })
}

/// Checks a name that appears in flags, Prometheus labels and reports.
fn plain(name: &str) -> Result<(), String> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "_.-".contains(letter);
    let is_valid = (1..=200).contains(&name.len()) && name.chars().all(is_plain);
    let rule = "must have 1 to 200 letters, digits, dots, hyphens or underscores";
    require(is_valid, || format!("the name `{name:.200}` {rule}"))
}

fn elements(shape: &[usize]) -> Result<usize, String> {
    let bound = shape
        .iter()
        .fold(1_usize, |all, size| all.saturating_mul(*size.max(&1)));
    within("elements in one tensor", bound, MAX_ELEMENTS)?;
    within("dimensions in one tensor", shape.len().max(1), 8)?;
    Ok(shape.iter().product())
}

pub(super) fn graph(graph: &Graph) -> Result<(), String> {
    plain(&graph.name)?;
    plain(&graph.classifier)?;
    for side in graph.image_size.sides() {
        within("pixels a side", side as usize, 4096)?;
    }
    within("features", graph.features, MAX_FEATURES)?;
    within("stages", graph.stages.len(), MAX_STAGES)?;
    let nodes = |stage: &TracedStage| stage.train.len() + stage.eval.len();
    within("nodes", graph.stages.iter().map(nodes).sum(), MAX_NODES)?;
    for constant in &graph.constants {
        let shape = &constant.shape;
        let bytes = elements(shape)? * if constant.integer { 8 } else { 4 };
        require(constant.data.len() == bytes, || {
            format!("the data of a constant does not have the shape {shape:?}")
        })?;
    }
    let mut groups: HashSet<&str> = graph.classifier.split('.').take(1).collect();
    let (head, mut declared, mut total) = (format!("{}.", graph.classifier), Declared::new(), 0);
    for stage in &graph.stages {
        plain(&stage.name)?;
        require(groups.insert(&stage.name), || {
            format!("two parameter groups are named `{}`", stage.name)
        })?;
        let activations = stage.activations.max(1);
        within("activations in one stage", activations, MAX_ELEMENTS << 8)?;
        for tensor in &stage.tensors {
            let is_new = declared
                .insert(&tensor.name, (tensor.role, &stage.name))
                .is_none();
            require(is_new && !tensor.name.starts_with(&head), || {
                format!("two tensors are named `{}`", tensor.name)
            })?;
            total += elements(&tensor.shape)?;
        }
        within("weights", total, MAX_WEIGHTS)?;
        programs(stage, &declared, graph.constants.len())?;
    }
    Ok(())
}

fn programs(stage: &TracedStage, declared: &Declared<'_>, constants: usize) -> Result<(), String> {
    for (nodes, is_training) in [(&stage.train, true), (&stage.eval, false)] {
        for (index, node) in nodes.iter().enumerate() {
            let exists = |reference: &Reference| match reference {
                Reference::Result(slot, _) => *slot <= index,
                Reference::Constant(index) => *index < constants,
                // Only tensors that never change may be shared, because the feature cache relies on frozen stages.
                Reference::Tensor(name) => {
                    declared.get(name.as_str()).is_some_and(|(role, owner)| {
                        *owner == stage.name || matches!(role, Role::Buffer | Role::IntegerBuffer)
                    })
                }
                _ => true,
            };
            let reason = if !OPERATORS.contains(node.op.as_str()) {
                "is not supported"
            } else if !node.references().into_iter().all(exists) {
                "reads a tensor that its stage does not have"
            } else if node.is_random() && !(is_training && node.batch_dim.is_some()) {
                "may draw random numbers only in train mode, and for each sample"
            } else if !keeps_other_tensors(node, declared, is_training) {
                "has invalid running statistics"
            } else {
                continue;
            };
            return Err(format!("{} {reason}", node.describe()));
        }
    }
    Ok(())
}

/// Returns whether a normalization changes nothing but declared running statistics, and those only in train mode.
fn keeps_other_tensors(node: &Node, declared: &Declared<'_>, is_training: bool) -> bool {
    let is_statistic = |argument: &Argument| match argument {
        Argument::Reference(Reference::Tensor(name)) => {
            declared[name.as_str()].0 == Role::RunningStatistic
        }
        _ => false,
    };
    match (node.op.as_str(), &node.args[..]) {
        (BATCH_NORM, [_, _, _, mean, variance, Argument::Bool(updates), _, _, _]) => {
            !updates || is_training && is_statistic(mean) && is_statistic(variance)
        }
        (BATCH_NORM, _) => false,
        ("instance_norm.default", args) => {
            matches!(args, [_, _, _, Argument::None, Argument::None, ..])
        }
        _ => true,
    }
}
