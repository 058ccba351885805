//! Watches the load of the worker's GPU. NVML can block while a GPU fails, so it has a thread of its own, and delays
//! no heartbeat.

use std::thread;
use std::time::Duration;

use cuda::Sensors;
use protocol::GpuUsage;
use tokio::sync::watch;

/// The time between two readings, half of that between two heartbeats.
const INTERVAL: Duration = Duration::from_millis(500);

/// The latest reading. The thread ends when this is dropped.
pub(super) struct GpuMonitor(watch::Receiver<Option<GpuUsage>>);

impl GpuMonitor {
    pub(super) fn start(uuid: String) -> Self {
        let (readings, latest) = watch::channel(None);
        let watch = move || {
            let Some(sensors) = Sensors::open(&uuid) else {
                return tracing::info!("NVML does not report the load of {uuid}");
            };
            while readings.send(sensors.read()).is_ok() {
                thread::sleep(INTERVAL);
            }
        };
        // Training goes on without readings.
        let _ = thread::Builder::new().name("nvml".to_owned()).spawn(watch);
        Self(latest)
    }

    /// Returns the latest reading, unless it was taken before.
    pub(super) fn take(&mut self) -> Option<GpuUsage> {
        let reading = self.0.borrow_and_update();
        reading.filter(|_| reading.has_changed())
    }
}
