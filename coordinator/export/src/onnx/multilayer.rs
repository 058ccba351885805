//! The nodes that pool the taps of a multilayer head, in the layout that [`models::Readout`] describes.
//!
//! They compute in float32, because the squares of a block's outputs can overflow float16. Their names begin with
//! [`PREFIX`], by which the int8 export leaves them alone.

use std::ops::Range;

use models::{ImageSize, Tap};

use super::graph::{Attribute, Graph};

const PREFIX: &str = "multilayer";
const AXIS: [(&str, Attribute); 1] = [("axis", Attribute::Int(1))];

/// Adds the features `[N, n]` of a tap, whose `output` has its channels last.
pub(super) fn pool(graph: &mut Graph, tap: &Tap, output: &str) -> String {
    let name = |part: &str| format!("{PREFIX}.{}.{part}", tap.module);
    let (tokens, positions) = (usize::from(tap.has_class_token), tap.size.area());
    let x = graph.cast_output(&name("float"), output);
    graph.integers(&name("shape"), &[0, tokens + positions, tap.channels]);
    let mut x = graph.node(&name("all"), "Reshape", &[&x, &name("shape")], &[]);
    let mut rows = Vec::new();
    if tap.has_class_token {
        rows.push(slice(graph, &name("token"), &x, 0..1));
        x = slice(graph, &name("patches"), &x, 1..1 + positions);
    }
    let axes = name("axes");
    graph.integers(&axes, &[1]);
    let mean = graph.node(&name("mean"), "ReduceMean", &[&x, &axes], &[]);
    let maximum = graph.node(&name("max"), "ReduceMax", &[&x, &axes], &[]);
    let centred = graph.node(&name("centred"), "Sub", &[&x, &mean], &[]);
    let squares = graph.node(&name("squares"), "Mul", &[&centred, &centred], &[]);
    let variance = graph.node(&name("var"), "ReduceMean", &[&squares, &axes], &[]);
    let deviation = graph.node(&name("std"), "Sqrt", &[&variance], &[]);
    let cells = [Tap::GRID * Tap::GRID, positions];
    graph.floats(&name("cells"), &cells, &grid_weights(tap.size));
    let grid = graph.node(&name("grid"), "MatMul", &[&name("cells"), &x], &[]);
    rows.extend([mean, maximum, deviation, grid]);
    let rows = Vec::from_iter(rows.iter().map(String::as_str));
    let rows = graph.node(&name("rows"), "Concat", &rows, &AXIS);
    graph.node(&name("features"), "Flatten", &[&rows], &AXIS)
}

/// Adds the inputs of the classifier: the pooled `last_layer` and the features of the `taps`.
pub(super) fn concatenate(graph: &mut Graph, last_layer: &str, taps: &[String]) -> String {
    let name = |part: &str| format!("{PREFIX}.{part}");
    let pooled = graph.cast_output(&name("float"), last_layer);
    let pooled = graph.node(&name("last_layer"), "Flatten", &[&pooled], &AXIS);
    let parts = Vec::from_iter([&pooled].into_iter().chain(taps).map(String::as_str));
    let inputs = graph.node(&name("inputs"), "Concat", &parts, &AXIS);
    // Every model has its classifier's inputs under this name.
    graph.node("flatten", "Flatten", &[&inputs], &AXIS)
}

/// Adds a range of the second axis of `x`.
fn slice(graph: &mut Graph, name: &str, x: &str, range: Range<usize>) -> String {
    let bounds = [("start", range.start), ("end", range.end), ("axis", 1)];
    let [start, end, axis] = bounds.map(|(part, value)| {
        let name = format!("{name}.{part}");
        graph.integers(&name, &[value]);
        name
    });
    graph.node(name, "Slice", &[x, &start, &end, &axis], &[])
}

/// Returns the matrix `[cells, positions]` of adaptive average pooling, for which ONNX has no operator.
fn grid_weights(size: ImageSize) -> Vec<f32> {
    let [height, width] = size.sides().map(|side| side as usize);
    let window =
        |cell: usize, side: usize| cell * side / Tap::GRID..((cell + 1) * side).div_ceil(Tap::GRID);
    let of_cell = |cell: usize| {
        let rows = window(cell / Tap::GRID, height);
        let columns = window(cell % Tap::GRID, width);
        let weight = 1.0 / (rows.len() * columns.len()) as f32;
        (0..height * width).map(move |at| {
            let is_inside = rows.contains(&(at / width)) && columns.contains(&(at % width));
            if is_inside { weight } else { 0.0 }
        })
    };
    (0..Tap::GRID * Tap::GRID).flat_map(of_cell).collect()
}
