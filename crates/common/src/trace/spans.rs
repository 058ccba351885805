//! Exports finished spans to a collector, through OpenTelemetry's batch processor and its OTLP exporter over
//! gRPC. Sending never blocks: spans that the collector does not accept are dropped, with one warning.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue, Value};
use opentelemetry_otlp::{RetryPolicy, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanEvents, SpanExporter, SpanLinks,
    SpanProcessor,
};
use tonic::transport::{Endpoint, Uri};

use super::TraceId;

const PREFIX: &str = "finetune.";
/// The maximum number of spans queued while the collector is slow.
const QUEUE: usize = 512;
/// How long a finished span waits to be batched with others.
const BATCH_DELAY: Duration = Duration::from_millis(100);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time allowed for flushing spans at exit: one export request, plus the rest of a request in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether `url` is a supported collector endpoint: `http://` (gRPC without TLS) with a port.
pub fn is_endpoint(url: &str) -> bool {
    url.parse::<Uri>()
        .is_ok_and(|uri| uri.scheme_str() == Some("http") && uri.port().is_some())
}

#[derive(Debug, Clone)]
pub struct Span(SpanData);

impl Span {
    pub fn new(
        name: &'static str,
        id: SpanId,
        parent: Option<SpanId>,
        started: SystemTime,
    ) -> Self {
        let scope = InstrumentationScope::builder(env!("CARGO_PKG_NAME"));
        Self(SpanData {
            // `Spans::send` fills in the trace id.
            span_context: context(opentelemetry::TraceId::INVALID, id),
            parent_span_id: parent.unwrap_or(SpanId::INVALID),
            parent_span_is_remote: false,
            span_kind: SpanKind::Internal,
            name: name.into(),
            start_time: started,
            end_time: SystemTime::now().max(started),
            attributes: Vec::new(),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: Status::Unset,
            instrumentation_scope: scope.with_version(env!("CARGO_PKG_VERSION")).build(),
        })
    }

    pub fn ended(mut self, at: SystemTime) -> Self {
        self.0.end_time = at.max(self.0.start_time);
        self
    }

    pub fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        let key = format!("{PREFIX}{key}");
        self.0.attributes.push(KeyValue::new(key, value));
        self
    }

    pub fn count(self, key: &str, number: impl Into<u64>) -> Self {
        self.with(key, i64::try_from(number.into()).unwrap_or(i64::MAX))
    }

    pub fn failed(mut self, reason: &str) -> Self {
        self.0.status = Status::error(reason.to_owned());
        self
    }
}

fn context(trace: opentelemetry::TraceId, span: SpanId) -> SpanContext {
    SpanContext::new(trace, span, TraceFlags::SAMPLED, false, TraceState::NONE)
}

/// The exporter for the spans of one run. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct Spans {
    trace: TraceId,
    processor: Arc<BatchSpanProcessor>,
}

impl Spans {
    /// Starts exporting `trace` to the collector at `endpoint`, which need not be up yet. Returns `None` if
    /// the endpoint is invalid. Must be called within a tokio runtime.
    pub fn start(endpoint: &str, service: &'static str, trace: TraceId) -> Option<Self> {
        let channel = Endpoint::from_shared(endpoint.to_owned())
            .ok()
            .filter(|_| is_endpoint(endpoint))?
            .connect_timeout(EXPORT_TIMEOUT)
            .timeout(EXPORT_TIMEOUT)
            .connect_lazy();
        // Retries would only delay the last spans.
        let otlp = opentelemetry_otlp::SpanExporter::builder()
            .with_tonic()
            .with_channel(channel)
            .with_retry_policy(RetryPolicy::disabled())
            .build()
            .inspect_err(|error| tracing::warn!("cannot send traces to {endpoint}: {error}"))
            .ok()?;
        let mut exporter = WarnOnce {
            inner: otlp,
            endpoint: endpoint.to_owned(),
            warned: AtomicBool::new(false),
        };
        exporter.set_resource(&resource(service));
        let config = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE)
            .with_scheduled_delay(BATCH_DELAY)
            .build();
        let processor = BatchSpanProcessor::new(exporter, config).into();
        Some(Self { trace, processor })
    }

    pub fn trace(&self) -> TraceId {
        self.trace
    }

    /// Queues `span`, or drops it when the queue is full.
    pub fn send(&self, span: Span) {
        let Span(mut span) = span;
        span.span_context = context(self.trace.into(), span.span_context.span_id());
        self.processor.on_end(span);
    }

    /// Flushes the queued spans, waiting at most three seconds. Later spans are dropped.
    pub async fn finish(self) {
        let shutdown = move || self.processor.shutdown_with_timeout(SHUTDOWN_TIMEOUT);
        // Lost spans were already logged, and the caller can do nothing about them.
        let _ = tokio::task::spawn_blocking(shutdown).await;
    }
}

#[derive(Debug)]
struct WarnOnce {
    inner: opentelemetry_otlp::SpanExporter,
    endpoint: String,
    warned: AtomicBool,
}

impl SpanExporter for WarnOnce {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.inner.export(batch).await;
        if let Err(error) = &result
            && !self.warned.swap(true, Ordering::Relaxed)
        {
            let endpoint = &self.endpoint;
            tracing::warn!("{endpoint} does not accept traces, so they are dropped: {error}");
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

/// Returns the OpenTelemetry resource that describes this process, in addition to `OTEL_RESOURCE_ATTRIBUTES`.
fn resource(service: &'static str) -> Resource {
    let uname = rustix::system::uname();
    let host = uname.nodename().to_string_lossy().into_owned();
    Resource::builder()
        .with_service_name(service)
        .with_attributes([
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("host.name", host),
            KeyValue::new("process.pid", i64::from(std::process::id())),
        ])
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The export needs the runtime's only thread, so a `send` that waited for it would never return.
    #[tokio::test]
    async fn a_collector_that_never_answers_delays_nothing_but_the_end_and_that_within_a_bound() {
        // The kernel accepts connections on this listener, but nothing ever answers.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", silent.local_addr().unwrap());
        let trace = TraceId::of_run("a");
        let spans = Spans::start(&endpoint, "test", trace).unwrap();
        for epoch in 0..2 * QUEUE as u32 {
            let now = SystemTime::now();
            spans.send(Span::new("epoch", trace.epoch(epoch, 1), None, now));
        }
        let finished = tokio::time::timeout(40 * SHUTDOWN_TIMEOUT, spans.finish()).await;
        assert!(finished.is_ok(), "the end waits for the collector");
    }

    #[test]
    fn an_endpoint_is_a_url_without_tls_and_with_a_port() {
        for good in ["http://localhost:4317", "http://[::1]:4317", "http://a:1/"] {
            assert!(is_endpoint(good), "{good}");
        }
        for bad in [
            "",
            "localhost:4317",
            "http://a",
            "https://a:4317",
            "http:// a:1",
        ] {
            assert!(!is_endpoint(bad), "{bad}");
        }
    }
}
