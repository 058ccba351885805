//! `--recipe auto` on a large data set. The "pretrained" weights are random, and the GPUs compute nothing.

use std::path::Path;
use std::process::Command;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{METRICS, NO_TIMEOUTS, Run, assert_contains, words};

use crate::training::backbones::write_weights;

/// Writes two classes of tiny images, which are enough for a batch of 64.
fn write_images(folder: &Path) {
    let mut random = fastrand::Rng::with_seed(1);
    for class in ["ant", "bee"] {
        std::fs::create_dir_all(folder.join(class)).unwrap();
        for image in 0..8000 {
            let mut file = b"P6 8 8 255\n".to_vec();
            file.extend((0..8 * 8 * 3).map(|_| random.u8(..)));
            std::fs::write(folder.join(format!("{class}/{image}.ppm")), file).unwrap();
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn two_gpus_share_convnext_base_with_its_papers_recipe_and_resume_with_it() {
        let Some(gpu) = FakeGpu::new() else { return };
        let folder = tempfile::tempdir().unwrap();
        write_images(&folder.path().join("images"));
        for model in ["convnext_tiny", "convnext_base"] {
            write_weights(folder.path(), model);
        }
        let prepare = |command: &mut Command| gpu.prepare(command.current_dir(&folder), "0,1");
        let own = words(
            "--data=images --recipe=auto --effort=thorough --candidates=1 --workers=2 --image-size=32 --head=random",
        );
        let mut run = Run::start_with(&[METRICS, NO_TIMEOUTS, &own].concat(), prepare);
        run.until("a step", |run| run.steps() > 0);
        let killed = run.kill_all();
        assert_contains(
            &killed.said(),
            &["chose fine-tuning convnext_base", "in batches of 64"],
        );
        let stored = killed.text("config.toml");
        for line in ["global-batch = 64", "drop-path = 0.2", "layer-decay = 0.8"] {
            assert_contains(&stored, &[&format!("\n{line}\n")]);
        }
        let mut resumed = killed.resume_with(METRICS, prepare);
        resumed.until("a step", |run| run.steps() > 0);
        let resumed = resumed.kill_all();
        assert_eq!(resumed.events("recipe_chosen").len(), 1);
        assert_eq!(resumed.events("formed").last().unwrap()["world_size"], 2);
        assert_eq!(resumed.text("config.toml"), stored);
    }
}
