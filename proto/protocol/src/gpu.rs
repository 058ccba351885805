//! What a worker's GPU reports about itself.

use serde::{Deserialize, Serialize};

/// The load of a GPU, including that of other processes on it.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct GpuUsage {
    /// The share of the time in which a kernel ran, from 0 to 1.
    pub utilization: f64,
    pub memory_used_bytes: u64,
    pub memory_total_bytes: u64,
    pub temperature_celsius: u32,
}

/// Aggregates NVML readings over time and GPUs: the mean utilization, the peak memory and the peak temperature.
#[derive(Debug, Clone, Copy, Default)]
pub struct GpuSummary {
    sum: GpuUsage,
    readings: u32,
}

impl GpuSummary {
    pub fn add(&mut self, reading: GpuUsage) {
        let sum = &mut self.sum;
        sum.utilization += reading.utilization;
        if reading.memory_used_bytes >= sum.memory_used_bytes {
            sum.memory_used_bytes = reading.memory_used_bytes;
            sum.memory_total_bytes = reading.memory_total_bytes;
        }
        sum.temperature_celsius = sum.temperature_celsius.max(reading.temperature_celsius);
        self.readings = self.readings.saturating_add(1);
    }

    /// Returns `None` without a reading.
    pub fn usage(&self) -> Option<GpuUsage> {
        (self.readings > 0).then(|| GpuUsage {
            utilization: self.sum.utilization / f64::from(self.readings),
            ..self.sum
        })
    }
}

impl FromIterator<GpuUsage> for GpuSummary {
    fn from_iter<I: IntoIterator<Item = GpuUsage>>(readings: I) -> Self {
        let mut summary = Self::default();
        readings.into_iter().for_each(|one| summary.add(one));
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_has_the_mean_utilization_and_the_fullest_and_hottest_gpu() {
        let usage = |utilization, used, total, temperature_celsius| GpuUsage {
            utilization,
            memory_used_bytes: used,
            memory_total_bytes: total,
            temperature_celsius,
        };
        let summary = GpuSummary::from_iter([usage(1.0, 7, 8, 40), usage(0.5, 3, 80, 70)]);
        assert_eq!(summary.usage(), Some(usage(0.75, 7, 8, 70)));
        assert_eq!(GpuSummary::default().usage(), None);
    }
}
