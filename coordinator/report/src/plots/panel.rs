//! A line plot of values per epoch, with axes, a legend, and a marker at the best epoch.

use std::ops::Range;

use coordinator_core::event::FinishedEpoch;
use plotters::chart::ChartContext;
use plotters::coord::CoordTranslate;
use plotters::data::float::FloatPrettyPrinter;
use plotters::prelude::{
    BindKeyPoints, BitMapBackend, ChartBuilder, Circle, Color, DashedLineSeries, LabelAreaPosition,
    LineSeries, PathElement, RGBColor, SeriesLabelPosition, ShapeStyle,
};
use scoring::{Metric, Objective};

use super::sheet::{self, Area, FAINT, GREY, INK, PAPER, Point, SCALE, font, px};
use crate::wording::Wording;

pub(super) const SIZE: (u32, u32) = (1360, 600);
/// The maximum number of epochs for which each point gets a marker. More markers would merge into a band.
const MARKED_EPOCHS: usize = 40;
/// The magnitude from which values are not drawn, so that axis ranges stay finite.
const LARGEST: f64 = 1e100;
const NUMBERS: FloatPrettyPrinter = FloatPrettyPrinter {
    allow_scientific: true,
    min_decimal: 1,
    max_decimal: 4,
};

pub(super) struct Series {
    /// The label in the legend. A series with an empty name has no legend entry.
    name: String,
    colour: RGBColor,
    /// Whether the markers are filled or hollow.
    pub(super) filled: bool,
    /// The data points, as pairs of epoch and value.
    points: Vec<(u32, f64)>,
}

/// Selects the value of an epoch that a curve shows.
pub(super) type Value = fn(&FinishedEpoch) -> f64;

/// Returns an epoch's validation loss, in nats.
pub(super) fn validation_loss(epoch: &FinishedEpoch) -> f64 {
    epoch.validation_loss
}

/// Returns an epoch's headline metric, in percent if it is a fraction.
pub(super) fn headline(epoch: &FinishedEpoch) -> f64 {
    match epoch.scores.iter().next() {
        Some((metric, value)) if metric.is_fraction() => 100.0 * value,
        other => other.map_or(f64::NAN, |(_, value)| value),
    }
}

impl Series {
    pub(super) fn new(
        name: &str,
        colour: RGBColor,
        epochs: &[FinishedEpoch],
        value: Value,
    ) -> Self {
        let points = epochs.iter().map(|epoch| (epoch.epoch, value(epoch)));
        Self {
            name: name.to_owned(),
            colour,
            filled: true,
            points: points.collect(),
        }
    }
}

struct Panel {
    caption: String,
    /// If so, the legend is at the top, and the y-axis starts at 0 unless that would flatten the curves.
    lower_is_better: bool,
    /// The curves to draw. At least one must have a point.
    series: Vec<Series>,
    /// The best epoch and its value, which are marked in the plot.
    best: Option<(u32, f64)>,
}

/// Draws the `losses`, under the caption `loss_name`, beside the `headlines`, and marks the `best` epoch in both.
pub(super) fn side_by_side(
    title: &str,
    objective: Objective,
    loss_name: &str,
    [losses, headlines]: [Vec<Series>; 2],
    best: Option<&FinishedEpoch>,
) -> anyhow::Result<Vec<u8>> {
    let (metric, [loss_unit, unit]) = (
        Metric::headline(objective),
        Wording::of(objective).chart_units,
    );
    let losses = Panel {
        caption: format!("{loss_name} ({loss_unit})"),
        lower_is_better: true,
        series: losses,
        best: best.map(|best| (best.epoch, best.validation_loss)),
    };
    let headlines = Panel {
        caption: match metric {
            Metric::Accuracy => "Top-1 accuracy (% of validation images)".to_owned(),
            _ => format!("Validation {} ({unit})", metric.title()),
        },
        lower_is_better: metric.lower_is_better(),
        series: headlines,
        best: best.map(|best| (best.epoch, headline(best))),
    };
    sheet::png(SIZE, |area| {
        let area = area.margin(px(16), px(12), px(20), px(28));
        let area = area.titled(title, font(26, INK)?)?;
        let (left, right) = area.split_horizontally((area.dim_in_pixel().0 / 2) as i32);
        losses.draw(&left)?;
        headlines.draw(&right)
    })
}

/// Returns a padded axis range for `values`. With `from_zero`, the range starts at 0, unless that would
/// flatten the curves against the top.
pub(crate) fn range_of(values: impl IntoIterator<Item = f64>, from_zero: bool) -> Range<f64> {
    let values = values.into_iter().filter(|&value| is_drawn(value));
    let (low, high) = values.fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), value| {
        (low.min(value), high.max(value))
    });
    if low > high {
        return 0.0..1.0;
    }
    // The range must not be empty when all values are equal.
    let least = (0.01 * high.abs().max(low.abs())).max(1e-9);
    let room = (0.08 * (high - low)).max(least);
    let from_zero = from_zero && low >= 0.0 && low < 0.6 * high;
    (if from_zero { 0.0 } else { low - room })..high + room
}

/// Returns at most eleven round tick positions between the epochs `first` and `last`.
pub(super) fn ticks(first: u32, last: u32) -> Vec<u32> {
    let powers = (0..10).map(|power| 10_u32.pow(power));
    let mut steps = powers.flat_map(|power| [1, 2, 5].map(|step| power.saturating_mul(step)));
    let step = steps.find(|step| (last - first) / step < 11);
    let step = step.unwrap_or(u32::MAX);
    let multiples = (first.div_ceil(step)..).map(|n| n.saturating_mul(step));
    multiples
        .take_while(|epoch| *epoch <= last)
        .take(11)
        .collect()
}

pub(super) fn is_drawn(value: f64) -> bool {
    value.abs() < LARGEST
}

impl Panel {
    fn draw(&self, area: &Area) -> anyhow::Result<()> {
        let points = self.series.iter().flat_map(|series| &series.points);
        let numbers = points.clone().map(|(epoch, _)| *epoch);
        let first = numbers.clone().min().unwrap_or_default();
        let last = numbers.max().unwrap_or_default();
        let x_range = first.saturating_sub(1)..last.saturating_add(1);
        let y_range = range_of(points.map(|(_, value)| *value), self.lower_is_better);
        let mut chart = ChartBuilder::on(area)
            .caption(&self.caption, font(19, INK)?)
            .margin(px(10))
            .x_label_area_size(px(56))
            .y_label_area_size(px(70))
            .build_cartesian_2d(x_range.with_key_points(ticks(first, last)), y_range.clone())?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .light_line_style(PAPER)
            .bold_line_style(FAINT.stroke_width(SCALE))
            .axis_style(GREY.stroke_width(SCALE))
            .label_style(font(16, INK)?)
            .axis_desc_style(font(16, INK)?)
            .set_tick_mark_size(LabelAreaPosition::Bottom, px(8))
            .y_label_offset(px(4))
            .y_labels(8)
            .y_label_formatter(&|value| NUMBERS.print(*value))
            .x_desc("epoch")
            .draw()?;
        for series in &self.series {
            let Series { name, points, .. } = series;
            let style = ShapeStyle {
                color: series.colour.to_rgba(),
                filled: series.filled,
                stroke_width: 2 * SCALE + 1,
            };
            // An empty series carries the legend entry, so the entry exists even if no value is drawn.
            let labelled = chart.draw_series(LineSeries::new([], style))?;
            if !name.is_empty() {
                labelled.label(name).legend(line_key(style));
            }
            for run in points.split(|(_, value)| !is_drawn(*value)) {
                let marked = run.len() == 1 || points.len() <= MARKED_EPOCHS;
                let line = LineSeries::new(run.iter().copied(), style);
                chart.draw_series(line.point_size(if marked { 4 * SCALE } else { 0 }))?;
            }
        }
        if let Some((epoch, value)) = self.best.filter(|(_, value)| is_drawn(*value)) {
            let ends = [y_range.start, y_range.end].map(|y| (epoch, y));
            let dashes = GREY.stroke_width(SCALE);
            chart.draw_series(DashedLineSeries::new(ends, 5 * SCALE, 4 * SCALE, dashes))?;
            let ring = INK.stroke_width(2 * SCALE);
            let label = format!("best epoch {epoch}: {}", NUMBERS.print(value));
            chart
                .draw_series([Circle::new((epoch, value), px(8), ring)])?
                .label(label)
                .legend(move |(x, y)| Circle::new((x + px(11), y - px(8)), px(7), ring));
        }
        match self.lower_is_better {
            true => legend(&mut chart, SeriesLabelPosition::UpperRight),
            false => legend(&mut chart, SeriesLabelPosition::LowerRight),
        }
    }
}

pub(super) fn legend<'a, 'b: 'a, Coordinates: CoordTranslate>(
    chart: &mut ChartContext<'a, BitMapBackend<'b>, Coordinates>,
    position: SeriesLabelPosition,
) -> anyhow::Result<()> {
    chart
        .configure_series_labels()
        .position(position)
        .margin(px(12))
        .legend_area_size(px(28))
        .background_style(PAPER.mix(0.85))
        .border_style(FAINT)
        .label_font(font(16, INK)?)
        .draw()?;
    Ok(())
}

pub(super) fn line_key(style: impl Into<ShapeStyle>) -> impl Fn(Point) -> PathElement<Point> {
    let style = style.into();
    move |(x, y)| PathElement::new([(x, y - px(8)), (x + px(22), y - px(8))], style)
}
