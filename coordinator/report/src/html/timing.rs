//! The report's section on where the time went.

use coordinator_core::event::{FinishedEpoch, GpuUsage};

use super::Section;
use super::markup::{Cell, Html};
use crate::facts::Report;
use crate::gpu::{self, IdleGpu};
use crate::timing::{SpeedUp, StepTime};
use crate::words;

pub(super) fn section(report: &Report) -> Option<Section> {
    let epochs = &report.run.record.epochs;
    let phases = epochs.first()?.phases.named();
    let phases = phases.map(|(name, _)| words::capitalized(&name.replace('_', " ")));
    let mut columns = vec!["Epoch", "Time"];
    columns.extend(phases.iter().map(String::as_str));
    columns.extend(["Images/s", "Ranks"]);
    let mut rows: Vec<_> = epochs.iter().map(row).collect();
    let time = StepTime::of(epochs);
    if time.is_some_and(|time| time.scaling_efficiency.is_some()) {
        columns.push("Efficiency");
        for (row, epoch) in rows.iter_mut().zip(epochs) {
            row.push(efficiency(epoch));
        }
    }
    let inside: f64 = epochs.iter().map(FinishedEpoch::wall_seconds).sum();
    let mut body = time
        .map(|time| shares(time, SpeedUp::of(epochs)))
        .unwrap_or_default();
    if let Some(usage) = gpu::usage(epochs) {
        body.push(load(usage, IdleGpu::of(epochs)));
    }
    body.note(format!(
        "The epochs, including validation and recoveries, took {} of the run's {}. Phase times are averaged over the ranks of each epoch's last process group.",
        words::duration(inside),
        words::duration(report.run.record.taken().as_secs_f64())
    ));
    body.table("Time of each epoch by phase", &columns, rows, true);
    Some(Section::new("timing", "Timing", body))
}

/// Renders how the time of the training steps divides, and the speed-up or else the scaling efficiency.
fn shares(time: StepTime, speed_up: Option<SpeedUp>) -> Html {
    let mut html = Html::of("<dl class=\"shares\">\n", &[]);
    let mut parts = vec![("Compute", time.compute), ("Data wait", time.data_wait)];
    if time.scaling_efficiency.is_some() {
        parts.insert(1, ("All-reduce", time.all_reduce));
    }
    for (name, seconds) in parts {
        let share = seconds / time.total();
        html.add(
            "<div><dt>{}</dt><dd>{}<span>{} of the training steps</span></dd></div>\n",
            &[&name, &words::duration(seconds), &percent(share)],
        );
    }
    if let Some(speed_up) = speed_up {
        let basis = match speed_up.is_upper_bound {
            true => "at most",
            false => "measured against one worker",
        };
        html.add(
            "<div><dt>Speed-up</dt><dd>{} ×<span>{}</span></dd></div>\n</dl>\n",
            &[&words::number(speed_up.factor, 2), &basis],
        );
        html.note(format!("{speed_up}. One worker was timed on the whole batch before training. The efficiency in the table is the share of compute, and all-reduce includes the wait for slower ranks."));
        return html;
    }
    if let Some(efficiency) = time.scaling_efficiency {
        html.add(
            "<div><dt>Scaling efficiency</dt><dd>{}<span>estimated</span></dd></div>\n",
            &[&percent(efficiency)],
        );
    }
    html.raw("</dl>\n");
    if time.scaling_efficiency.is_some() {
        html.note(
            "The scaling efficiency is the share of compute in the training steps of several ranks. It is not measured against a run on one worker, and the true speed-up is usually lower: smaller batches per rank and shared processors slow the compute itself. All-reduce includes the wait for slower ranks.",
        );
    }
    html
}

/// Renders the load of the GPUs, and why they idle if they do.
fn load(usage: GpuUsage, idle: Option<IdleGpu>) -> Html {
    let gib = |bytes: u64| words::number(bytes as f64 / f64::from(1 << 30), 1);
    let memory = format!("{} GiB", gib(usage.memory_used_bytes));
    let of_total = format!("at most, of {} GiB", gib(usage.memory_total_bytes));
    let temperature = format!("{} °C", usage.temperature_celsius);
    let mut html = Html::of("<dl class=\"shares\">\n", &[]);
    for (name, value, basis) in [
        (
            "GPU utilization",
            percent(usage.utilization),
            "mean of the epochs",
        ),
        ("GPU memory", memory, &of_total),
        ("GPU temperature", temperature, "at most"),
    ] {
        html.add(
            "<div><dt>{}</dt><dd>{}<span>{}</span></dd></div>\n",
            &[&name, &value, &basis],
        );
    }
    html.raw("</dl>\n");
    if let Some(idle) = idle {
        html.note(format!("{}.", words::capitalized(&idle.to_string())));
    }
    html
}

fn row(epoch: &FinishedEpoch) -> Vec<Cell> {
    let seconds = |value: f64| Cell::number(words::duration(value), value);
    let speed = epoch.images_per_second;
    let mut cells = vec![
        Cell::number(epoch.epoch, epoch.epoch.into()),
        seconds(epoch.wall_seconds()),
    ];
    cells.extend(epoch.phases.named().map(|(_, value)| seconds(value)));
    cells.push(Cell::number(words::number(speed, 1), speed));
    cells.push(Cell::number(epoch.world_size, epoch.world_size.into()));
    cells
}

fn efficiency(epoch: &FinishedEpoch) -> Cell {
    let time = StepTime::of(std::slice::from_ref(epoch));
    match time.and_then(|time| time.scaling_efficiency) {
        Some(share) => Cell::number(percent(share), share),
        None => Cell::number(words::DASH, 0.0),
    }
}

/// Formats a share in whole percent, since the phases are not measured more precisely.
fn percent(share: f64) -> String {
    format!("{} %", words::number(100.0 * share, 0))
}
