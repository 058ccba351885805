//! Tests that numbers round-trip exactly and that malformed files are rejected.

use proptest::prelude::*;

use super::*;

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn losses_come_back_to_the_last_bit(
        losses in prop::collection::vec([prop::num::f64::ANY, prop::num::f64::ANY], 1..5),
        rate in prop::num::f64::NORMAL | prop::num::f64::SUBNORMAL,
    ) {
        let written = Vec::from_iter(zip(1.., losses).map(|(epoch, [train_loss, validation])| {
            let record = record(epoch, validation);
            FinishedEpoch { train_loss, lrs: record.lrs.map(|_| rate), ..record }
        }));
        let text = json_lines(written.iter().map(epochs::EpochRecord::from)).unwrap();
        let read = epochs::decode(&text, Path::new(METRICS)).unwrap();
        prop_assert_eq!(read.len(), written.len());
        // A non-finite loss is written as null and read back as NaN.
        let bits = |loss: f64| loss.is_finite().then(|| loss.to_bits());
        for (mut read, mut written) in read.into_iter().zip(written) {
            for (read, written) in [
                (&mut read.train_loss, &mut written.train_loss),
                (&mut read.validation_loss, &mut written.validation_loss),
            ] {
                prop_assert_eq!(bits(*read), bits(*written));
                prop_assert!(!read.is_infinite());
                (*read, *written) = (0.0, 0.0);
            }
            prop_assert_eq!(read, written);
        }
    }

    #[test]
    fn no_bytes_make_a_reader_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, &bytes).unwrap();
        let _ = header::epoch(&path);
        let _ = epochs::decode(&bytes, &path);
    }
}

#[test]
fn a_damaged_line_of_metrics_is_named() {
    let records = [1, 2].map(|epoch| epochs::EpochRecord::from(&record(epoch, 0.5)));
    let good = String::from_utf8(json_lines(records).unwrap()).unwrap();
    #[rustfmt::skip]
    let cases = [
        (good.trim_end().to_owned(), 2, "the line is truncated"),
        (good.replace("epoch\":2", "epoch\":1"), 2, "epoch 1 follows epoch 1"),
        (good.replace("epoch\":2", "epoch\":3"), 2, "epoch 3 follows epoch 1"),
        (good.replace("epoch\":1", "epoch\":4"), 1, "the first epoch is 4 instead of 1"),
        (good.replace("epoch\":1", "epoch\":1,\"epochs\":1"), 1, "unknown field `epochs`"),
        (good.replace("epoch\":1", "epochs\":1"), 1, "missing field `epoch`"),
        (good.replace("\"validation_accuracy\":0.75,", ""), 1, "missing field `validation_accuracy`"),
        (good.replace("\"validation_loss\":0.5,", ""), 1, "missing field `validation_loss`"),
        (good.replacen("0.75", "null", 1), 1, "invalid type: null"),
        (good.replace("\"total\":2.5,", ""), 1, "missing key `total` of `seconds`"),
        (format!("{good}\n"), 3, "EOF"),
    ];
    for (text, line, what) in cases {
        let refused = epochs::decode(text.as_bytes(), Path::new("run/metrics.jsonl"));
        let refused = refused.unwrap_err().to_string();
        let begin = format!("run/metrics.jsonl is damaged in line {line}: {what}");
        assert!(refused.starts_with(&begin), "{refused}");
    }
}

#[test]
fn best_weights_tell_their_epoch() {
    let (_parent, store) = new_store();
    let tensor = "\"fc.bias\":{\"dtype\":\"F32\",\"shape\":[1],\"data_offsets\":[0,4]}";
    let mut whole = weights_file(&format!(
        "{{\"__metadata__\":{{\"epoch\":\"7\",\"x\":\"y\"}},{tensor}}}  "
    ));
    whole.extend([0; 4]);
    let mut promise = 100_000_000_u64.to_le_bytes().to_vec();
    promise.push(b'{');
    let epoch = |bytes: &[u8]| {
        store.write(BEST_WEIGHTS, bytes).unwrap();
        header::epoch(&store.root().join(BEST_WEIGHTS))
    };
    assert_eq!(epoch(&whole).unwrap(), Some(7));
    for header in [&format!("{{{tensor}}}"), "{\"__metadata__\":{}}"] {
        assert_eq!(epoch(&weights_file(header)).unwrap(), None);
    }
    for (bytes, expected) in [
        (weights(-1), "its epoch is `-1`"),
        (whole[..5].to_vec(), "its header is truncated"),
        (promise, "its header is truncated"),
        (vec![0xff; 64], "more than the format's 100000000"),
        (weights_file("{]"), "its header cannot be read"),
    ] {
        let error = epoch(&bytes).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
