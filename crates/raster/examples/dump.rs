fn main() {
    let mut p = models::preprocessing::Preprocessing::TORCHVISION;
    p.declarations = "units".parse().unwrap();
    p.transparency = models::preprocessing::Transparency::Auto;
    for path in std::env::args().skip(1) {
        match raster::read(&std::fs::read(&path).unwrap(), &p) {
            Ok(Some(r)) => {
                println!(
                    "{path}\tok\t{} {} {}\t{:?}",
                    r.bands.len(),
                    r.height,
                    r.width,
                    r.declared
                );
                std::fs::write(
                    format!("{path}.raw"),
                    r.bands
                        .concat()
                        .iter()
                        .flat_map(|v| v.to_le_bytes())
                        .collect::<Vec<_>>(),
                )
                .unwrap();
            }
            other => println!("{path}\tno\t{other:?}\t"),
        }
    }
}
