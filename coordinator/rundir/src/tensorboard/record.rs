//! Encodes TensorBoard entries as TFRecord records, which consist of the length, a checksum of the length,
//! the event, and a checksum of the event
//! (<https://www.tensorflow.org/tutorials/load_data/tfrecord#tfrecords_format_details>).
//!
//! An event is a protobuf message. The field numbers come from TensorBoard's event.proto and summary.proto
//! (<https://github.com/tensorflow/tensorboard/tree/master/tensorboard/compat/proto>), and from the api.proto
//! of its hparams plugin
//! (<https://github.com/tensorflow/tensorboard/tree/master/tensorboard/plugins/hparams>).

use prost::encoding::{WireType, encode_key, encode_varint};

use super::{Setting, Settings};

/// A protobuf message under construction, holding the fields encoded so far.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn integer(mut self, field: u32, value: u64) -> Self {
        encode_key(field, WireType::Varint, &mut self.0);
        encode_varint(value, &mut self.0);
        self
    }

    fn double(mut self, field: u32, value: f64) -> Self {
        encode_key(field, WireType::SixtyFourBit, &mut self.0);
        self.0.extend(value.to_le_bytes());
        self
    }

    fn float(mut self, field: u32, value: f32) -> Self {
        encode_key(field, WireType::ThirtyTwoBit, &mut self.0);
        self.0.extend(value.to_le_bytes());
        self
    }

    /// Appends a length-delimited field: a string, bytes or an embedded message.
    fn bytes(mut self, field: u32, value: impl AsRef<[u8]>) -> Self {
        encode_key(field, WireType::LengthDelimited, &mut self.0);
        encode_varint(value.as_ref().len() as u64, &mut self.0);
        self.0.extend(value.as_ref());
        self
    }

    fn message(self, field: u32, value: Self) -> Self {
        self.bytes(field, value.0)
    }
}

/// Encodes the version record that starts every event file.
pub(super) fn version(seconds: f64) -> Vec<u8> {
    record(event(seconds, 0).bytes(3, "brain.Event:2"))
}

pub(super) fn scalar(seconds: f64, step: u64, tag: &str, value: f64) -> Vec<u8> {
    summary(seconds, step, of_tag(tag).float(2, value as f32))
}

/// Encodes an image summary for `step`. Returns no bytes if `png` is not a valid PNG.
pub(super) fn image(seconds: f64, step: u64, tag: &str, png: Vec<u8>) -> Vec<u8> {
    let Ok(header) = png::Decoder::new(std::io::Cursor::new(&png)).read_info() else {
        return Vec::new();
    };
    let (width, height) = header.info().size();
    // Color space 3 is RGB.
    let image = Message::default()
        .integer(1, height.into())
        .integer(2, width.into())
        .integer(3, 3)
        .bytes(4, png);
    summary(seconds, step, of_tag(tag).message(4, image))
}

/// Encodes a session start, which makes TensorBoard discard its entries from `step` on.
pub(super) fn restart(seconds: f64, step: u64) -> Vec<u8> {
    // `SessionLog.SessionStatus.START`.
    let log = Message::default().integer(1, 1);
    record(event(seconds, step).message(7, log))
}

pub(super) fn settings(seconds: f64, settings: &Settings) -> Vec<u8> {
    let (mut experiment, mut start) = (Message::default(), Message::default());
    for (name, value) in &settings.values {
        // The hyperparameter's `DataType` and its `google.protobuf.Value`.
        let (kind, value) = match value {
            Setting::Text(text) => (1, Message::default().bytes(3, text)),
            Setting::Bool(flag) => (2, Message::default().integer(4, (*flag).into())),
            Setting::Number(number) => (3, Message::default().double(2, *number)),
        };
        experiment = experiment.message(4, Message::default().bytes(1, name).integer(4, kind));
        start = start.message(1, Message::default().bytes(1, name).message(2, value));
    }
    for tag in &settings.metric_tags {
        let name = Message::default().bytes(2, tag);
        let metric = Message::default().message(1, name);
        experiment = experiment.message(5, metric.bytes(3, tag.replace(['/', '_'], " ")));
    }
    let of_plugin = |tag: &str, content: Message| {
        let plugin = Message::default().bytes(1, "hparams").message(2, content);
        let metadata = Message::default().message(1, plugin);
        // Readers keep only one value per tag in an event.
        summary(seconds, 0, of_tag(tag).message(9, metadata))
    };
    let experiment = Message::default().message(2, experiment);
    let start = Message::default().message(3, start.double(5, seconds));
    let experiment = of_plugin("_hparams_/experiment", experiment);
    [experiment, of_plugin("_hparams_/session_start_info", start)].concat()
}

/// Starts a `Summary.Value` message with `tag`. The caller adds the data.
fn of_tag(tag: &str) -> Message {
    Message::default().bytes(1, tag)
}

fn summary(seconds: f64, step: u64, value: Message) -> Vec<u8> {
    let summary = Message::default().message(1, value);
    record(event(seconds, step).message(5, summary))
}

/// Starts an `Event` message with the wall time and step. The caller adds the payload.
fn event(seconds: f64, step: u64) -> Message {
    let event = Message::default().double(1, seconds);
    if step == 0 {
        event
    } else {
        event.integer(2, step)
    }
}

fn record(Message(data): Message) -> Vec<u8> {
    let length = (data.len() as u64).to_le_bytes();
    [&length[..], &masked(&length), &data, &masked(&data)].concat()
}

/// Returns TFRecord's masked CRC-32C. An unmasked CRC is weak on data that itself contains CRCs.
fn masked(bytes: &[u8]) -> [u8; 4] {
    let rotated = crc32c::crc32c(bytes).rotate_right(15);
    rotated.wrapping_add(0xa282_ead8).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_begins_as_those_of_tensorflow_do() {
        let file = version(1.0);
        // The length 24 and its checksum, which start every TensorFlow event file.
        assert_eq!(
            file[..12],
            [24, 0, 0, 0, 0, 0, 0, 0, 0xa3, 0x7f, 0x4b, 0x22]
        );
        let event = [&[9], &1_f64.to_le_bytes()[..], b"\x1a\x0dbrain.Event:2"].concat();
        assert_eq!(file[12..36], event);
        assert_eq!(file.len(), 40);
    }
}
