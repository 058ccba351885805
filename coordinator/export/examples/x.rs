#![allow(clippy::unwrap_used)]
use export::*;
fn main() {
    let a: Vec<String> = std::env::args().collect();
    let t = Trained::read(&std::fs::read(&a[1]).unwrap()).unwrap();
    for o in &a[2..] {
        let d = if o.contains("-half") {
            Dtype::F16
        } else {
            Dtype::F32
        };
        let i = if o.contains("-raw") {
            Interface::Tensors
        } else {
            Interface::Images
        };
        let r = if o.ends_with("onnx") {
            t.to_onnx(i, d)
        } else if o.ends_with("html") {
            t.to_html("x", include_str!("../../src/admin/page/page.css"))
                .map(String::into_bytes)
        } else {
            t.to_safetensors(d)
        };
        match r {
            Ok(b) => std::fs::write(o, b).unwrap(),
            Err(e) => println!("{o}: {e}"),
        }
    }
}
