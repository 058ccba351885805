//! The metrics of a job's stages. They outlast its runs, so each scrape derives them from the plan.

use coordinator_core::plan::Plan;
use prometheus::Registry;
use prometheus::proto::MetricFamily;

use super::set;
use super::table::Series;

pub(crate) fn stage_families(plan: &Plan) -> prometheus::Result<Vec<MetricFamily>> {
    let series = Series::register(&Registry::new(), None)?;
    for (stage, report) in &plan.stages {
        let name = stage.name();
        let remaining = report.total.saturating_sub(report.done);
        set(&series.stage_info, &[&name, report.state.name()], 1.0);
        set(&series.stage_work, &[&name, "done"], report.done as f64);
        set(&series.stage_work, &[&name, "remaining"], remaining as f64);
    }
    let registry = Registry::new();
    registry.register(Box::new(series.stage_info))?;
    registry.register(Box::new(series.stage_work))?;
    Ok(registry.gather())
}
