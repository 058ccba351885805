//! Prepares valid nodes for the interpreter: fuses BatchNorm and linear layers with the operators after them, and finds
//! where each result can be freed.

use super::program::{Argument, BATCH_NORM, Fusion, LINEAR, Node, Reference};

pub(super) fn program(nodes: &mut [Node]) {
    let mut readers = vec![0_usize; nodes.len() + 1];
    for slot in nodes.iter().flat_map(Node::inputs) {
        readers[slot] += 1;
    }
    for index in 0..nodes.len() {
        if let Some((fused, absorbed)) = fuse(nodes, &readers, &nodes[index]) {
            nodes[index] = fused;
            for earlier in absorbed {
                (nodes[earlier].fusion, nodes[earlier].args) = (Fusion::Absorbed, Vec::new());
            }
        }
    }
    let mut is_read_later = vec![false; nodes.len() + 1];
    for node in nodes.iter_mut().rev() {
        let is_last_use = |slot: &usize| !std::mem::replace(&mut is_read_later[*slot], true);
        node.frees = node.inputs().filter(is_last_use).collect();
    }
}

/// Returns a node that also computes `last`, and the indices of the nodes that it absorbs.
fn fuse(nodes: &[Node], readers: &[usize], last: &Node) -> Option<(Node, Vec<usize>)> {
    // Finds the node that computes `argument`, if it is of this kind and has no other reader.
    let source = |argument: &Argument, op: &str, fusion| match *argument {
        Argument::Reference(Reference::Result(slot @ 1.., 0)) if readers[slot] == 1 => {
            let node = &nodes[slot - 1];
            (node.op == op && node.fusion == fusion).then_some(slot - 1)
        }
        _ => None,
    };
    let norm = |argument| source(argument, BATCH_NORM, Fusion::None);
    let fused = |first: usize, fusion| {
        let node = nodes[first].clone();
        (Node { fusion, ..node }, vec![first])
    };
    let (input, options) = last.args.split_first()?;
    match (last.op.as_str(), source(input, "add.Tensor", Fusion::None)) {
        ("silu.default", _) => Some(fused(norm(input)?, Fusion::Silu)),
        ("relu.default", None) => Some(fused(norm(input)?, Fusion::Relu)),
        ("relu.default", Some(add)) => {
            let [
                body,
                shortcut @ Argument::Reference(Reference::Result(..)),
                Argument::Int(1),
            ] = &nodes[add].args[..]
            else {
                return None;
            };
            let (mut node, mut absorbed) = fused(norm(body)?, Fusion::AddRelu);
            node.args.push(shortcut.clone());
            absorbed.push(add);
            Some((node, absorbed))
        }
        (LINEAR, _) if options.len() == 2 => {
            let gelu = source(input, "gelu.default", Fusion::None)?;
            let (hidden, approximation) = nodes[gelu].args.split_first()?;
            let (mut node, mut absorbed) =
                fused(source(hidden, LINEAR, Fusion::None)?, Fusion::Mlp);
            node.args.extend_from_slice(options);
            absorbed.push(gelu);
            (approximation == [Argument::Text("none".to_owned())]).then_some((node, absorbed))
        }
        ("max_pool2d.default", _) => {
            let square = |size| Argument::List(vec![Argument::Int(size); 2]);
            let [kernel, stride, padding, dilation] = [3, 2, 1, 1].map(square);
            let stem = [kernel, stride, padding, dilation, Argument::Bool(false)];
            let relu = source(input, BATCH_NORM, Fusion::Relu).filter(|_| options == stem)?;
            Some(fused(relu, Fusion::ReluMaxPool))
        }
        _ => None,
    }
}
