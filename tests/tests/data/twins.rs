//! Tests that JPEGs train exactly like the same images saved as PNG and WebP by Pillow, which shows that they
//! decode to the same pixels. `twins/record.py` generated the files.

use std::path::Path;

use integration_tests::{Ended, Run};

fn trained(folder: &str) -> Ended {
    let twins = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/twins");
    Run::on_data(&twins.join(folder), &["--epochs=2", "--pretrained=none"])
}

#[test]
fn a_jpeg_trains_as_its_lossless_twin() {
    let (jpeg, lossless) = (trained("jpeg"), trained("lossless"));
    for column in ["train_loss", "validation_loss"] {
        assert_eq!(jpeg.column(column), lossless.column(column), "{column}");
    }
    assert!(jpeg.weights() == lossless.weights(), "the weights differ");
}
