//! The plot of `--lr-finder`: each step's training loss against the head's learning rate.

use coordinator_core::schedule::GroupLrs;
use plotters::prelude::{
    ChartBuilder, Circle, Color, DashedLineSeries, IntoLogRange, LineSeries, SeriesLabelPosition,
};

use super::panel::{legend, line_key, range_of};
use super::sheet::{self, BLUE, FAINT, GREY, INK, PAPER, SCALE, VERMILION, font, px};

const SIZE: (u32, u32) = (900, 600);

pub struct Step {
    pub lrs: GroupLrs,
    /// The mean training loss over the step's samples.
    pub loss: f64,
    /// The moving average of the loss, centred on this step.
    pub smoothed: f64,
}

pub struct Sweep {
    /// The steps of the sweep. There is at least one, and all losses are finite.
    pub steps: Vec<Step>,
    pub proposed: Result<GroupLrs, Edge>,
}

/// The end of the swept range at which the loss was lowest. Learning rates beyond that end may give a lower
/// loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edge {
    Lowest,
    Highest,
}

pub fn render(sweep: &Sweep) -> anyhow::Result<Vec<u8>> {
    let head = |lrs: &GroupLrs| lrs.values().last().unwrap_or(1.0);
    let first = sweep.steps.first().map_or(1.0, |step| head(&step.lrs));
    let last = sweep.steps.last().map_or(1.0, |step| head(&step.lrs));
    // The losses are clipped, because a diverging loss would flatten the rest of the curve.
    let start = sweep.steps.first().map_or(1.0, |step| step.smoothed);
    let losses = sweep.steps.iter().map(|step| step.loss.min(2.0 * start));
    let range = range_of(losses.clone(), true);
    let proposed = sweep.proposed.as_ref().ok().map(head);
    let title = match proposed {
        Some(lr) => format!("Proposed learning rate of the head: {lr:.1e}"),
        None => "No proposal: the loss is lowest at an end of the range".to_owned(),
    };
    let left = proposed.unwrap_or(first).min(first);
    sheet::png(SIZE, |area| {
        let area = area.margin(px(16), px(12), px(20), px(28));
        let area = area.titled(&title, font(24, INK)?)?;
        let mut chart = ChartBuilder::on(&area)
            .margin(px(10))
            .x_label_area_size(px(56))
            .y_label_area_size(px(70))
            .build_cartesian_2d((left..2.0 * last).log_scale(), range.clone())?;
        chart
            .configure_mesh()
            .light_line_style(PAPER)
            .bold_line_style(FAINT.stroke_width(SCALE))
            .axis_style(GREY.stroke_width(SCALE))
            .label_style(font(16, INK)?)
            .axis_desc_style(font(16, INK)?)
            .x_label_formatter(&|lr| format!("{lr:e}"))
            .x_desc("learning rate of the head (log scale)")
            .y_desc("training loss")
            .draw()?;
        let inside = |loss: f64| loss.min(range.end);
        let points = sweep.steps.iter().zip(losses);
        let points = points.map(|(step, loss)| (head(&step.lrs), loss));
        chart
            .draw_series(points.map(|at| Circle::new(at, px(3), BLUE.mix(0.45).filled())))?
            .label("loss per step")
            .legend(|(x, y)| Circle::new((x + px(11), y - px(8)), px(3), BLUE.filled()));
        let line = BLUE.stroke_width(2 * SCALE + 1);
        let smoothed = sweep.steps.iter();
        let smoothed = smoothed.map(|step| (head(&step.lrs), inside(step.smoothed)));
        chart
            .draw_series(LineSeries::new(smoothed, line))?
            .label("moving average")
            .legend(line_key(line));
        let dashes = VERMILION.stroke_width(2 * SCALE);
        if let Some(lr) = proposed {
            let ends = [range.start, range.end].map(|loss| (lr, loss));
            chart.draw_series(DashedLineSeries::new(ends, 5 * SCALE, 4 * SCALE, dashes))?;
        }
        legend(&mut chart, SeriesLabelPosition::LowerLeft)
    })
}
