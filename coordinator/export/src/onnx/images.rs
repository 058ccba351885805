//! The preprocessing and postprocessing around the network: decoded images go in, and predictions come out.

use models::bands::IntensityRange;
use models::preprocessing::Preprocessing;
use protocol::Objective;

use super::graph::{Attribute, Dim, Graph};
use super::proto::element;
use super::{N, network, output_columns, resize};
use crate::{ExportError, Trained};

pub(super) const INPUT: &str = "images";

pub(super) fn add(graph: &mut Graph, trained: &Trained) -> Result<(), ExportError> {
    input(graph, &trained.preprocessing);
    let head = head(graph, trained)?;
    predictions(graph, trained, head)
}

pub(super) fn input(graph: &mut Graph, preprocessing: &Preprocessing) {
    let (data_type, doc) = match (
        preprocessing.intensity_range.is_fixed(),
        preprocessing.bands.count(),
    ) {
        (true, _) => (
            element::FLOAT,
            "images of one size: their `bands` in the order of any `band_names`, or else their grey levels or colours, in the units of `intensity_range`, after what the file declares according to `declarations` and `presentation`, and with NaN for missing data",
        ),
        (false, Some(_)) => (
            element::UINT8,
            "images of one size: their `bands` in the order of any `band_names`, 0 to 255, turned and inverted according to `presentation`",
        ),
        (false, None) => (
            element::UINT8,
            "images of one size, RGB, 0 to 255, row by row from the top, decoded according to \
         `exif_orientation`, `transparency`, `bit_depth` and any `presentation` and `band_names` in the metadata",
        ),
    };
    let colours = if data_type == element::FLOAT {
        Dim::Dynamic("C")
    } else {
        Dim::Fixed(3)
    };
    let bands = preprocessing.bands.count().map_or(colours, Dim::Fixed);
    graph.input(
        INPUT,
        data_type,
        &[N, Dim::Dynamic("H"), Dim::Dynamic("W"), bands],
        doc,
    );
}

/// Scales the input to uint8 with the model's channels, as `raster::levels` does, and returns the name of the result.
fn levels(graph: &mut Graph, preprocessing: &Preprocessing) -> String {
    let channels = preprocessing.channels();
    let windows: Option<Vec<_>> = (0..channels)
        .map(|band| preprocessing.intensity_range.window(band))
        .collect();
    let Some(windows) = windows else {
        if preprocessing.bands.count() != Some(1) {
            return INPUT.to_owned();
        }
        return graph.node(
            "levels",
            "Concat",
            &[INPUT; 3],
            &[("axis", Attribute::Int(3))],
        );
    };
    // Broadcasting repeats a single band.
    graph.floats(
        "range.low",
        &[channels],
        &Vec::from_iter(windows.iter().map(|window| window.low)),
    );
    graph.floats(
        "range.factor",
        &[channels],
        &Vec::from_iter(windows.iter().map(|window| window.factor())),
    );
    graph.floats("black", &[], &[0.0]);
    graph.floats("white", &[], &[255.0]);
    let missing = graph.node("missing", "IsNaN", &[INPUT], &[]);
    let x = graph.node("measured", "Where", &[&missing, "range.low", INPUT], &[]);
    let x = graph.node("range.shifted", "Sub", &[&x, "range.low"], &[]);
    let x = graph.node("range.scaled", "Mul", &[&x, "range.factor"], &[]);
    let x = graph.node("range.rounded", "Round", &[&x], &[]);
    let x = graph.node("range.clipped", "Clip", &[&x, "black", "white"], &[]);
    graph.cast("levels", &x, element::UINT8)
}

/// Adds the preprocessing and the network, and returns the name of the head's output.
pub(super) fn head(graph: &mut Graph, trained: &Trained) -> Result<String, ExportError> {
    if trained.preprocessing.intensity_range == IntensityRange::PerImage {
        return Err(ExportError::PerImageRange);
    }
    let levels = levels(graph, &trained.preprocessing);
    let pixels = resize::add(graph, &trained.preprocessing, &levels);
    let normalized = normalize(graph, trained.preprocessing, &pixels);
    network::add(graph, trained, &normalized)
}

pub(super) fn predictions(
    graph: &mut Graph,
    trained: &Trained,
    head: String,
) -> Result<(), ExportError> {
    match trained.objective {
        Objective::SingleLabel => class(graph, trained, head)?,
        Objective::MultiLabel => labels(graph, trained, &head),
        Objective::Regression => intervals(graph, trained, &head),
    }
    Ok(())
}

fn labels(graph: &mut Graph, trained: &Trained, logits: &str) {
    let thresholds = trained.logit_thresholds();
    graph.floats("thresholds", &[thresholds.len()], &thresholds);
    graph.node("probabilities", "Sigmoid", &[logits], &[]);
    graph.node("labels", "GreaterOrEqual", &[logits, "thresholds"], &[]);
    output_columns(graph, trained, "probabilities", element::FLOAT);
    output_columns(graph, trained, "labels", element::BOOL);
}

fn intervals(graph: &mut Graph, trained: &Trained, values: &str) {
    let margins = trained.outputs.iter().map(|output| output.margin);
    let margins = margins.map(|margin| margin.unwrap_or(f64::NAN) as f32);
    let offsets = Vec::from_iter(margins.flat_map(|margin| [-margin, margin]));
    let targets = trained.outputs.len();
    graph.floats("margins", &[targets, 2], &offsets);
    graph.integers("intervals.axis", &[2]);
    let centers = graph.operation("Unsqueeze", &[values, "intervals.axis"], &[]);
    graph.node("intervals", "Add", &[&centers, "margins"], &[]);
    output_columns(graph, trained, values, element::FLOAT);
    let shape = [N, Dim::Fixed(targets), Dim::Fixed(2)];
    let doc = "the bounds of the 90 % prediction intervals, or NaN for a target without one";
    graph.output("intervals", element::FLOAT, &shape, doc);
}

fn class(graph: &mut Graph, trained: &Trained, mut logits: String) -> Result<(), ExportError> {
    let temperature = trained.temperature()?;
    if temperature != 1.0 {
        graph.floats("by.temperature", &[1], &[(1.0 / temperature) as f32]);
        logits = graph.node("calibrated", "Mul", &[&logits, "by.temperature"], &[]);
    }

    let over_classes = ("axis", Attribute::Int(1));
    graph.node("probabilities", "Softmax", &[&logits], &[over_classes]);
    let best = [over_classes, ("keepdims", Attribute::Int(0))];
    let (mut scores, mut doc) = (logits, "the name of the most probable class");
    let thresholds = trained.class_thresholds();
    if !thresholds.is_empty() {
        // A class that reaches its threshold scores at least 1, and any other less. No probability reaches 2.
        let mut all = vec![2.0; trained.classes.len()];
        for (class, threshold) in thresholds {
            all[class] = (threshold as f32).max(f32::MIN_POSITIVE);
        }
        graph.floats("thresholds", &[all.len()], &all);
        let reached = graph.node(
            "reached",
            "GreaterOrEqual",
            &["probabilities", "thresholds"],
            &[],
        );
        let factors = graph.node("factors", "Div", &["probabilities", "thresholds"], &[]);
        graph.floats("half", &[1], &[0.5]);
        let halved = graph.node("halved", "Mul", &["probabilities", "half"], &[]);
        scores = graph.node("scores", "Where", &[&reached, &factors, &halved], &[]);
        doc = "the name of the class that exceeds its threshold in `outputs` by the largest factor, or else of the most probable one";
    }
    let label = graph.node("label", "ArgMax", &[&scores], &best);
    graph.strings("classes", &trained.classes);
    graph.node("class", "Gather", &["classes", &label], &[]);
    output_columns(graph, trained, "probabilities", element::FLOAT);
    graph.output("class", element::STRING, &[N], doc);
    Ok(())
}

/// Transposes to channels first, and computes `(x / 255 - mean) / std` as `x * scale + shift`.
fn normalize(graph: &mut Graph, preprocessing: Preprocessing, pixels: &str) -> String {
    let channels_first = [("perm", Attribute::Ints(&[0, 3, 1, 2]))];
    let x = graph.node("planes", "Transpose", &[pixels], &channels_first);
    let x = graph.cast("floats", &x, element::FLOAT);
    let [scale, shift] = preprocessing.scale_and_shift();
    graph.floats("scale", &[scale.len(), 1, 1], &scale);
    graph.floats("shift", &[shift.len(), 1, 1], &shift);
    let x = graph.node("scaled", "Mul", &[&x, "scale"], &[]);
    graph.node("normalised", "Add", &[&x, "shift"], &[])
}
