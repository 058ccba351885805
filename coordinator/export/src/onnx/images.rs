//! The preprocessing and postprocessing around the network: decoded images go in, and classes come out.

use models::preprocessing::Preprocessing;

use super::graph::{Attribute, Dim, Graph};
use super::proto::element;
use super::{N, network, resize};
use crate::{ExportError, Trained};

pub(super) fn add(graph: &mut Graph, trained: &Trained) -> Result<(), ExportError> {
    let (height, width) = (Dim::Dynamic("H"), Dim::Dynamic("W"));
    graph.input(
        "images",
        element::UINT8,
        &[N, height, width, Dim::Fixed(3)],
        "images of one size, RGB, 0 to 255, row by row from the top, decoded according to \
         `exif_orientation`, `transparency` and `bit_depth` in the metadata",
    );
    let pixels = resize::add(graph, trained, "images");
    let normalized = normalize(graph, trained.preprocessing, &pixels);
    let mut logits = network::add(graph, trained, &normalized)?;
    let temperature = trained.temperature()?;
    if temperature != 1.0 {
        graph.floats("by.temperature", &[1], &[(1.0 / temperature) as f32]);
        logits = graph.node("calibrated", "Mul", &[&logits, "by.temperature"], &[]);
    }

    let over_classes = ("axis", Attribute::Int(1));
    graph.node("probabilities", "Softmax", &[&logits], &[over_classes]);
    let best = [over_classes, ("keepdims", Attribute::Int(0))];
    let label = graph.node("label", "ArgMax", &[&logits], &best);
    graph.strings("classes", &trained.classes);
    graph.node("class", "Gather", &["classes", &label], &[]);
    let classes = Dim::Fixed(trained.classes.len());
    graph.output(
        "probabilities",
        element::FLOAT,
        &[N, classes],
        "in the order of `classes`",
    );
    graph.output(
        "class",
        element::STRING,
        &[N],
        "the name of the most probable class",
    );
    Ok(())
}

/// Transposes to channels first, and computes `(x / 255 - mean) / std` as `x * scale + shift`.
fn normalize(graph: &mut Graph, preprocessing: Preprocessing, pixels: &str) -> String {
    let channels_first = [("perm", Attribute::Ints(&[0, 3, 1, 2]))];
    let x = graph.node("planes", "Transpose", &[pixels], &channels_first);
    let x = graph.cast("floats", &x, element::FLOAT);
    let [scale, shift] = preprocessing.scale_and_shift();
    graph.floats("scale", &[3, 1, 1], &scale);
    graph.floats("shift", &[3, 1, 1], &shift);
    let x = graph.node("scaled", "Mul", &[&x, "scale"], &[]);
    graph.node("normalised", "Add", &[&x, "shift"], &[])
}
