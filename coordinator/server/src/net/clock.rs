//! Wall-clock time for timestamps. No decision of the coordinator depends on it.

use std::time::{SystemTime, UNIX_EPOCH};

pub fn unix_seconds() -> f64 {
    unix_seconds_at(SystemTime::now())
}

pub fn unix_seconds_at(time: SystemTime) -> f64 {
    let since = time.duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs_f64()
}
