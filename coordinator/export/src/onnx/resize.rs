//! Resizes uint8 images `[N, H, W, C]` to the model's input size in the same way as the workers.

use models::ImageSize;
use models::preprocessing::{FILL, Preprocessing, Resize};

use super::graph::{Attribute, Graph};
use super::proto::element;

/// Adds the resize after the value `images`, and returns the name of the result. Its elements are uint8, or float32
/// with integer values from 0 to 255.
pub(super) fn add(graph: &mut Graph, preprocessing: &Preprocessing, images: &str) -> String {
    let size = preprocessing.image_size;
    graph.integers("size", &size.sides().map(|side| side as usize));
    match preprocessing.resize {
        Resize::Squash => scale(graph, "pixels", images, "size"),
        Resize::Crop => crop(graph, images, size),
        Resize::Letterbox => letterbox(graph, images, size, preprocessing.channels()),
    }
}

/// Computes Pillow's `resize(sizes, BILINEAR)`: an antialiased triangle filter that is truncated at the edges, with
/// rounding to uint8 after each axis. onnxruntime rounds uint8 input likewise. On photographs of Caltech101, 1.3 % of
/// the values differ at 224 pixels, by at most 2 levels, and 0.01 % at 64. With float input, 13 % and 8 % would differ.
fn scale(graph: &mut Graph, name: &str, images: &str, sizes: &str) -> String {
    let options = [
        ("mode", Attribute::String("linear")),
        ("antialias", Attribute::Int(1)),
        ("exclude_outside", Attribute::Int(1)),
        // The resize precedes the transpose to channels first. In the other order, onnxruntime 1.32 swaps the
        // two nodes, and then rejects `axes`.
        ("axes", Attribute::Ints(&[1, 2])),
        (
            "coordinate_transformation_mode",
            Attribute::String("half_pixel"),
        ),
    ];
    // The inputs `roi` and `scales` are omitted.
    graph.node(name, "Resize", &[images, "", "", sizes], &options)
}

/// Computes torchvision's `Resize(S)`, which rounds the longer side down, followed by `CenterCrop(S)`.
fn crop(graph: &mut Graph, images: &str, size: ImageSize) -> String {
    let sides = sides(graph, images, size);
    graph.integers("both", &[0]);
    let shorter = graph.node("shorter", "ReduceMin", &[&sides, "both"], &[]);
    let product = graph.node("sides.by.size", "Mul", &[&sides, "size"], &[]);
    let scaled = graph.node("scaled.sides", "Div", &[&product, &shorter], &[]);
    let resized = scale(graph, "resized", images, &scaled);
    let rest = graph.node("rest", "Sub", &[&scaled, "size"], &[]);
    let start = half(graph, "start", &rest);
    let end = graph.node("end", "Add", &[&start, "size"], &[]);
    graph.integers("height.width", &[1, 2]);
    let inputs = [&resized, &start, &end, "height.width"];
    graph.node("pixels", "Slice", &inputs, &[])
}

/// Computes Pillow's `ImageOps.pad`.
fn letterbox(graph: &mut Graph, images: &str, size: ImageSize, channels: usize) -> String {
    let sides = sides(graph, images, size);
    graph.integers("both", &[0]);
    let longer = graph.node("longer", "ReduceMax", &[&sides, "both"], &[]);
    let fitted = fitted(graph, &sides, &longer, size);
    let resized = scale(graph, "resized", images, &fitted);

    let rest = graph.node("rest", "Sub", &["size", &fitted], &[]);
    let before = half(graph, "before", &rest);
    let after = graph.node("after", "Sub", &[&rest, &before], &[]);
    let edges = [before.as_str(), &after];
    let edges = graph.node("edges", "Concat", &edges, &[("axis", Attribute::Int(0))]);
    // Pad takes one value for all channels, so the fill color is subtracted before it and added after it.
    graph.floats(
        "fill",
        &[channels],
        &Vec::from_iter(FILL.map(f32::from).into_iter().cycle().take(channels)),
    );
    graph.integers("height.width", &[1, 2]);
    let x = graph.cast("resized.floats", &resized, element::FLOAT);
    let x = graph.node("unfilled", "Sub", &[&x, "fill"], &[]);
    let x = graph.node("padded", "Pad", &[&x, &edges, "", "height.width"], &[]);
    graph.node("pixels", "Add", &[&x, "fill"], &[])
}

/// Computes [`ImageSize::within`] with integers, because the WebGPU build of onnxruntime-web has no float64.
///
/// Pillow and the workers round a float64 product, whose error decides some exact halves. That error depends only on the
/// half and on `size`, so the graph counts half pixels, and looks up the rounded length in a table.
fn fitted(graph: &mut Graph, sides: &str, longer: &str, size: ImageSize) -> String {
    let ImageSize { height, width } = size;
    let heights =
        (0..=2 * height).map(|halves| ImageSize::new(halves.max(1), 2 * width).within(size).height);
    let widths =
        (0..=2 * width).map(|halves| ImageSize::new(2 * height, halves.max(1)).within(size).width);
    let table: Vec<usize> = heights.chain(widths).map(|side| side as usize).collect();
    graph.integers("fitted.table", &table);
    graph.integers("fitted.starts", &[0, 2 * height as usize + 1]);
    graph.integers("fitted.one", &[1]);
    graph.integers("fitted.two", &[2]);
    let mut node = |name: &str, operator: &str, inputs: [&str; 2]| {
        graph.node(&format!("fitted.{name}"), operator, &inputs, &[])
    };
    // The exact length is `product / longer`. Rounding it once with halves up and once with halves down gives a sum that
    // is odd only for an exact half.
    let product = node("product", "Mul", [sides, "size"]);
    let twice = node("twice", "Mul", [&product, "fitted.two"]);
    let divisor = node("divisor", "Mul", [longer, "fitted.two"]);
    let raised = node("raised", "Add", [&twice, longer]);
    let lowered = node("lowered", "Sub", [&raised, "fitted.one"]);
    let up = node("up", "Div", [&raised, &divisor]);
    let down = node("down", "Div", [&lowered, &divisor]);
    let halves = node("halves", "Add", [&up, &down]);
    let index = node("index", "Add", [&halves, "fitted.starts"]);
    graph.node("fitted", "Gather", &["fitted.table", &index], &[])
}

/// Adds a node that outputs the height and width of the images, in proportion to those of `size`.
fn sides(graph: &mut Graph, images: &str, size: ImageSize) -> String {
    let sides = [("start", Attribute::Int(1)), ("end", Attribute::Int(3))];
    let sides = graph.node("sides", "Shape", &[images], &sides);
    if size.is_square() {
        return sides;
    }
    // Multiplying each side by the other side of `size` keeps the numbers whole.
    graph.integers("size.swapped", &[size.width as usize, size.height as usize]);
    graph.node("sides.relative", "Mul", &[&sides, "size.swapped"], &[])
}

/// Halves `lengths`, and rounds ties to even as Python does.
fn half(graph: &mut Graph, name: &str, lengths: &str) -> String {
    graph.floats("half", &[1], &[0.5]);
    let x = graph.cast(&format!("{name}.floats"), lengths, element::FLOAT);
    let x = graph.node(&format!("{name}.exact"), "Mul", &[&x, "half"], &[]);
    let x = graph.node(&format!("{name}.round"), "Round", &[&x], &[]);
    graph.cast(name, &x, element::INT64)
}
