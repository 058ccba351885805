//! Tests of the workers, the spares and the batch that a run gets on machines with different devices.

use coordinator_core::search::MIN_IMAGES_PER_SAMPLE;
use settings::training::BatchNorm::{self, Frozen, Ghost, Sync};

use super::*;
use crate::Loaded;

/// The most images for which the default batch does not grow.
const SMALL: usize = 64 * MIN_IMAGES_PER_SAMPLE - 1;

/// A folder with a list of images, and with a run on them.
struct Project(tempfile::TempDir);

impl Project {
    fn with(images: usize) -> Self {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("images.csv"), "a.jpg,ant\n".repeat(images)).unwrap();
        Self(root)
    }

    /// Loads `flags`, each of which is `KEY=VALUE` or `sweep`, on a machine with these `gpus`.
    fn load(&self, file: Option<PathBuf>, gpus: usize, flags: &str) -> Result<Loaded, ConfigError> {
        let counts: [fn() -> usize; 9] = [|| 0, || 1, || 2, || 3, || 4, || 5, || 6, || 7, || 8];
        let mut asked = Asked {
            run_dir: Some(self.0.path().to_owned()),
            ..Asked::default()
        };
        for flag in flags.split_whitespace() {
            match flag.split_once('=') {
                Some((key, value)) => asked.set(key, value)?,
                None => asked.is_of_sweep = true,
            }
        }
        RunConfig::load(&Sources {
            file,
            flags: asked,
            count_gpus: Some(counts[gpus]),
            ..Sources::default()
        })
    }

    fn start(&self, gpus: usize, flags: &str) -> Result<Loaded, ConfigError> {
        let data = self.0.path().join("images.csv");
        let flags = format!("data={} pretrained=a.pth {flags}", data.display());
        self.load(None, gpus, &flags)
    }

    fn resume(&self, run: &RunConfig, gpus: usize, flags: &str) -> Result<Loaded, ConfigError> {
        let file = self.0.path().join("config.toml");
        std::fs::write(&file, run.to_toml()).unwrap();
        self.load(Some(file), gpus, flags)
    }
}

/// Returns the workers, the spares, the batch size and the BatchNorm mode.
fn outline(config: &RunConfig) -> (usize, usize, usize, BatchNorm) {
    let (spares, mode) = (config.all_spares(), config.training.batch_norm);
    (config.workers, spares, config.global_batch, mode)
}

fn notes(loaded: &Loaded) -> Vec<&str> {
    let all = loaded.notes.iter().map(String::as_str);
    all.filter(|note| crate::is_of_workers(note)).collect()
}

/// Returns what `--workers auto` finds on a machine with eight GPUs.
fn eight_gpus() -> Gpus {
    Gpus {
        visible: 8,
        wanted: Team {
            workers: 8,
            spares: 0,
        },
        is_auto: true,
        keeps_spares: false,
    }
}

#[test]
fn the_default_recipe_gives_each_training_gpu_enough_images() {
    let [for_64, for_128, for_256] = [64, 128, 256].map(|batch| batch * MIN_IMAGES_PER_SAMPLE);
    #[rustfmt::skip]
    let cases = [
        (SMALL, 1, "workers=2", (1, 0, 32, Ghost)),
        (SMALL, 2, "workers=2", (1, 1, 32, Ghost)),
        (SMALL, 4, "workers=4", (1, 3, 32, Ghost)),
        (SMALL, 4, "workers=8 device=cuda", (1, 3, 32, Ghost)),
        (SMALL, 8, "workers=4 spares=2", (1, 5, 32, Ghost)),
        (SMALL, 4, "workers=4 max-workers=8", (1, 0, 32, Ghost)),
        (SMALL, 4, "workers=4 model=convnext_tiny", (1, 3, 32, Frozen)),
        (SMALL, 4, "workers=auto", (1, 0, 32, Ghost)),
        (SMALL, 8, "workers=auto spares=2", (1, 2, 32, Ghost)),
        (for_64, 1, "workers=4", (1, 0, 32, Ghost)),
        (for_64, 4, "workers=4", (2, 2, 64, Ghost)),
        (for_64, 4, "workers=auto", (2, 0, 64, Ghost)),
        (for_128, 3, "workers=3", (2, 1, 64, Ghost)),
        (for_128, 8, "workers=8", (4, 4, 128, Ghost)),
        (for_256, 8, "workers=8", (8, 0, 256, Ghost)),
        (for_256, 8, "workers=8 image-size=256", (2, 6, 64, Ghost)),
        // The user's choice wins.
        (SMALL, 4, "workers=4 global-batch=64", (4, 0, 64, Ghost)),
        (for_64, 4, "workers=4 batch-norm=sync", (4, 0, 32, Sync)),
        (for_64, 4, "workers=4 min-workers=2", (4, 0, 32, Sync)),
        (for_64, 4, "workers=4 balance=auto", (4, 0, 32, Sync)),
        (for_64, 4, "workers=4 recipe=transfer", (4, 0, 32, Ghost)),
        (for_64, 4, "workers=4 sweep", (4, 0, 32, Ghost)),
        // These workers are not on local GPUs.
        (for_64, 0, "workers=4", (4, 0, 32, Sync)),
        (for_64, 4, "workers=4 device=cpu", (4, 0, 32, Sync)),
        (for_64, 1, "workers=4 no-spawn=true", (4, 0, 32, Sync)),
    ];
    for (images, gpus, flags, expected) in cases {
        let loaded = Project::with(images).start(gpus, flags).unwrap();
        assert_eq!(
            outline(&loaded.config),
            expected,
            "{images} images, {gpus} GPUs, {flags}"
        );
        assert!(notes(&loaded).len() <= 1, "{:?}", loaded.notes);
    }
}

#[test]
fn a_batch_that_has_grown_for_gpus_has_higher_learning_rates() {
    let project = Project::with(128 * MIN_IMAGES_PER_SAMPLE);
    let config = project.start(4, "workers=4").unwrap().config;
    assert_eq!(config.layer_lr.values().last(), Some(1e-3));
}

#[test]
fn one_note_says_what_has_become_of_the_workers() {
    let project = Project::with(100);
    #[rustfmt::skip]
    let cases = [
        (1, "workers=2", "1 in place of 2, because this machine has only 1 visible GPU"),
        (2, "workers=4 recipe=auto model=resnet18", "2 in place of 4, because"),
        (2, "workers=4 sweep", "2 in place of 4, because"),
        (3, "workers=2 spares=2 global-batch=64", "2 with 1 spare in place of 2 with 2 spares"),
        (1, "workers=auto spares=1", "1 in place of 1 with 1 spare"),
        (4, "workers=8", "1 of 4 GPUs, with 3 spares, because a batch of 32 images"),
    ];
    for (gpus, flags, expected) in cases {
        let loaded = project.start(gpus, flags).unwrap();
        let notes = notes(&loaded);
        assert!(
            matches!(notes[..], [note] if note.contains(expected)),
            "{flags}: {notes:?}"
        );
        assert_eq!(loaded.config.local_workers(), gpus, "{flags}");
    }
    let enough = project.start(2, "workers=2 global-batch=64").unwrap();
    assert_eq!(notes(&enough), [""; 0]);
}

#[test]
fn only_a_minimum_that_the_gpus_cannot_meet_is_refused() {
    let project = Project::with(100);
    for flags in ["workers=2 min-workers=2", "workers=auto min-workers=2"] {
        let refused = project.start(1, flags).unwrap_err().to_string();
        assert!(refused.contains("min-workers 2 needs 2 GPUs"), "{refused}");
    }
    for flags in ["workers=4 max-workers=4", "workers=auto spares=1"] {
        let config = project
            .start(2, &format!("{flags} min-workers=2"))
            .unwrap()
            .config;
        assert_eq!((config.workers, config.all_spares()), (2, 0), "{flags}");
    }
}

#[test]
fn a_run_resumes_with_its_batch_on_any_number_of_gpus() {
    let project = Project::with(64 * MIN_IMAGES_PER_SAMPLE);
    #[rustfmt::skip]
    let cases = [
        ("workers=4", 4, "", (2, 0)),
        ("workers=4", 4, "workers=4", (2, 2)),
        ("workers=4", 8, "workers=8", (2, 6)),
        ("workers=4", 8, "workers=auto", (2, 0)),
        ("workers=4", 1, "", (1, 0)),
        ("workers=4", 1, "workers=4", (1, 0)),
        ("workers=4", 0, "", (2, 0)),
        ("workers=4", 4, "workers=4 min-workers=4", (4, 0)),
        ("workers=3 spares=1", 4, "workers=3 spares=1", (2, 2)),
        ("workers=4 global-batch=32", 4, "", (4, 0)),
        ("workers=4 global-batch=32", 4, "workers=4", (4, 0)),
        ("workers=4 min-workers=4", 2, "min-workers=1", (2, 0)),
    ];
    for (started, gpus, flags, expected) in cases {
        let run = project.start(4, started).unwrap().config;
        let config = project.resume(&run, gpus, flags).unwrap().config;
        let case = format!("{started}, then {flags} on {gpus} GPUs");
        assert_eq!((config.workers, config.all_spares()), expected, "{case}");
        assert_eq!(config.changed(&run), [""; 0], "{case}");
    }
}

#[test]
fn gpus_are_counted_only_if_their_number_matters() {
    for flags in [
        "",
        "workers = 2\ndevice = 'cpu'",
        "workers = 2\nno-spawn = true",
    ] {
        let mut given = toml::from_str(flags).unwrap();
        resolve(&mut given, || unreachable!(), 16, None).unwrap();
    }
}

#[test]
fn each_gpu_gets_a_worker_or_a_spare() {
    let workers = |further: &str, gpus, cores| {
        let mut given = toml::from_str(&format!("workers = 'auto'\n{further}")).unwrap();
        resolve(&mut given, || gpus, cores, None).ok()?;
        given.workers?.settled()
    };
    assert_eq!(workers("", 1, 16), Some(1));
    assert_eq!(workers("spares = 1", 8, 16), Some(7));
    assert_eq!(workers("device = 'cpu'", 8, 16), Some(2));
    assert_eq!(workers("", 0, 1), Some(1));
    assert_eq!(workers("threads-per-worker = 2", 0, 3), Some(1));
    assert_eq!(
        workers("threads-per-worker = 2\nmin-workers = 2", 0, 3),
        Some(2)
    );
    assert_eq!(workers("no-spawn = true", 8, 16), None);
}

#[test]
fn a_cpu_gets_two_workers_only_for_long_steps_or_several_fine_tunings() {
    for (settings, cores, expected) in [
        ("recipe = 'notebook'", 2, false),
        ("recipe = 'notebook'", 16, true),
        ("recipe = 'notebook'\nimage-size = 64", 2, true),
        ("recipe = 'auto'", 2, true),
        ("recipe = 'auto'\ncandidates = 3", 2, false),
        ("recipe = 'auto'\neffort = 'thorough'", 2, false),
        ("recipe = 'auto'\nthreads-per-worker = 1", 2, false),
        ("recipe = 'auto'\nmin-workers = 2", 2, false),
    ] {
        let flags = format!("data = 'images'\nworkers = 2\n{settings}");
        let config = RunConfig::with(&flags).unwrap().config;
        assert_eq!(suits_one_worker(&config, cores), expected, "{settings}");
    }
}

#[test]
fn a_stored_run_keeps_its_workers_on_a_cpu_but_not_on_gpus() {
    let auto = || Asked {
        workers: Some(Workers::Auto),
        ..Asked::default()
    };
    for (stored, gpus, expected) in [(1, 0, "1"), (2, 0, "2"), (8, 0, "2"), (1, 4, "4")] {
        let mut given = auto();
        let devices = resolve(&mut given, || gpus, 16, Some(stored)).unwrap();
        assert_eq!(given.texts()["workers"], expected);
        assert_eq!(devices.is_some(), gpus > 0);
    }
    let mut on_one_core = auto();
    resolve(&mut on_one_core, || 0, 1, Some(2)).unwrap();
    assert_eq!(on_one_core.workers, Some(Workers::Count(2)));
}

#[test]
fn only_the_gpus_that_get_enough_images_of_a_batch_are_used() {
    let busy = |settings: &str| {
        busy(
            &crate::tests::config(&format!("workers = 8\n{settings}")),
            eight_gpus(),
            None,
        )
    };
    let Fewer { workers, note, .. } = busy("global-batch = 64").unwrap();
    assert_eq!(workers, 2);
    assert!(
        note.starts_with("workers: 2 of 8 GPUs, because a batch of 64 images"),
        "{note}"
    );
    assert_eq!(busy("global-batch = 16").unwrap().workers, 1);
    assert_eq!(
        busy("global-batch = 32\nmin-workers = 4").unwrap().workers,
        4
    );
    assert!(busy("global-batch = 256").is_none());
}

#[test]
fn a_batch_that_the_auto_recipe_will_double_keeps_twice_the_gpus_busy() {
    let busy = |further: &str, grown| {
        let auto = "workers = 8\ndata = 'images'\nrecipe = 'auto'\ncandidates = 1";
        let mut config = crate::tests::config(&format!("{auto}\n{further}"));
        config.global_batch = grown;
        busy(&config, eight_gpus(), None).map(|fewer| fewer.workers)
    };
    assert_eq!(
        [32, 64, 128].map(|batch| busy("", batch)),
        [Some(1), Some(4), None]
    );
    assert_eq!(busy("global-batch = 64", 64), Some(2));
}
