//! Wall-clock time for timestamps. No decision of the coordinator depends on it.

use std::time::{SystemTime, UNIX_EPOCH};

pub fn unix_seconds() -> f64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs_f64()
}
