//! One OpenTelemetry trace for each run. All ids derive from the run id, so the coordinator and the workers
//! build the same trace without exchanging anything else. This module provides the ids and the export; its
//! callers decide what becomes a span.
//!
//! ```text
//! run ─┬─▶ epoch ──▶ rank (one per worker)
//!      └─▶ recovery
//! ```

mod ids;
mod spans;

pub use ids::TraceId;
pub use opentelemetry::trace::SpanId;
pub use spans::{Span, Spans, is_endpoint};
