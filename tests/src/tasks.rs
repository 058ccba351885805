//! A small generated data set for multi-label classification and regression.

use tempfile::TempDir;

/// The size of the data set in most tests.
pub const IMAGES: usize = 80;
/// The value of `--task` and the list of each task.
pub const LISTS: [(&str, &str); 2] = [("multi-label", "labels.csv"), ("regression", "numbers.csv")];
const SIDE: usize = 32;

/// Writes noisy images `0.ppm`, `1.ppm` and so on, in which each colour channel is bright or dark, with two lists.
/// `labels.csv` has the 0/1 columns `red`, `green` and `blue`. `numbers.csv` has `mass`, from 1,000 to 3,000, and
/// `offset`, around 0, which follow from the red and the green level. Some cells of the last columns are empty.
pub fn coloured(images: usize) -> TempDir {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut random = fastrand::Rng::with_seed(1);
    let write = |name: &str, bytes: &[u8]| {
        std::fs::write(folder.path().join(name), bytes).expect("a written file")
    };
    let mut labels = "path,red,green,blue\n".to_owned();
    let mut numbers = "path,mass,offset\n".to_owned();
    for image in 0..images {
        let bright = [0.5, 0.4, 0.3].map(|share| u8::from(random.f64() < share));
        let levels = bright.map(|bright| 110 * bright + random.u8(..60));
        let blocks = Vec::from_iter((0..64).map(|_| random.u8(..80)));
        let mut file = format!("P6 {SIDE} {SIDE} 255\n").into_bytes();
        let noise = (0..SIDE * SIDE).map(|at| blocks[at / SIDE / 4 * 8 + at % SIDE / 4]);
        file.extend(noise.flat_map(|noise| levels.map(|level| level + noise)));
        write(&format!("{image}.ppm"), &file);
        let known = |cell: String| if image % 9 == 4 { String::new() } else { cell };
        let mass = 1000.0 + 10.0 * f64::from(levels[0]);
        let offset = (f64::from(levels[1]) - 80.0) / 1000.0;
        let [red, green, blue] = bright;
        labels += &format!("{image}.ppm,{red},{green},{}\n", known(blue.to_string()));
        numbers += &format!("{image}.ppm,{mass},{}\n", known(offset.to_string()));
    }
    write(LISTS[0].1, labels.as_bytes());
    write(LISTS[1].1, numbers.as_bytes());
    folder
}

/// Returns the flags of a run like [`SMALL`](crate::SMALL) on one of the [`LISTS`] in `folder`.
pub fn flags(folder: &TempDir, (task, list): (&str, &str)) -> Vec<String> {
    let mut flags = Vec::from_iter(crate::SMALL.iter().map(|flag| flag.to_string()));
    flags.retain(|flag| !flag.starts_with("--limit-per-class"));
    flags.push(format!("--task={task}"));
    flags.push(crate::flag("data", folder.path().join(list)));
    flags.extend((task == "regression").then(|| "--label-column=mass,offset".to_owned()));
    flags
}
