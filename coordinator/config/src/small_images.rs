//! The default recipe on small images. It does not enlarge them to 224 px, and spends a part of the saved time on more
//! steps. docs/development/design-decisions.md has the study behind the values.

use std::ops::RangeInclusive;

use declaration::Settings;
use settings::augment::{Augment, FlipChance};
use settings::layout::Objective;

use super::facts::Images;
use super::{Asked, DataSource, RunConfig, batch, key};

/// The values of `--image-size` that small images get instead of 224. 64 px was less accurate on CIFAR-10.
const SIZES: [u32; 2] = [96, 128];
/// The heights and widths of the input at which a run gets more epochs, higher learning rates and augmentation.
const SIDES: RangeInclusive<u32> = 64..=128;
/// The number of files from which the data set is not listed, because that would delay the start.
const MANY_FILES: usize = 200_000;

/// The target number of optimizer steps, and the maximum number of epochs in which to reach it.
const STEPS: usize = 120;
const MOST_EPOCHS: u32 = 10;
/// The lower bound of RandomResizedCrop's `scale`, and RandomAffine's `degrees`.
const CROP_SCALE: f64 = 0.8;
const DEGREES: f64 = 10.0;
/// The factor by which the learning rates exceed those at 224 px.
const LR_FACTOR: f64 = 2.0;

/// The settings that decide whether the values apply. A sweep of one of them goes without, because its candidates would
/// differ in more than that setting.
pub(super) const DEPENDS_ON: [&str; 4] = [key::MODEL, key::FREEZE, key::HEAD, key::IMAGE_SIZE];

/// Whether `config` fine-tunes all layers of a ResNet on the user's images.
fn is_suitable(config: &RunConfig, asked: &Asked) -> bool {
    let training = &config.training;
    training.model.is_resnet()
        && training.freeze.is_empty()
        && !training.head.is_probe()
        && config.data != DataSource::Demo
        && !asked.compares_networks
}

fn applies(config: &RunConfig, asked: &Asked) -> bool {
    let size = config.preprocessing.image_size;
    is_suitable(config, asked) && SIDES.contains(&size.height) && SIDES.contains(&size.width)
}

/// Returns the factor for the learning rates of the default recipe.
pub(super) fn lr_factor(config: &RunConfig, asked: &Asked) -> f64 {
    if applies(config, asked) {
        LR_FACTOR
    } else {
        1.0
    }
}

/// Removes this recipe's crops and flips from the `repeated` settings of a run, if the user's `own` choose another
/// augmentation.
pub(super) fn yield_to_flags(repeated: &mut Asked, own: &Asked) {
    let (training, own) = (&mut repeated.training, &own.training);
    let values = (training.hflip, training.crop_scale, training.affine_degrees);
    if own.augment.is_some_and(|kind| kind != Augment::Standard)
        && values == (Some(FlipChance::NEVER), Some(CROP_SCALE), Some(DEGREES))
    {
        training.hflip = own.hflip;
        training.crop_scale = own.crop_scale;
        training.affine_degrees = own.affine_degrees;
    }
}

/// Returns the values that take the place of the recipe's `usual` ones, and adds a note if the files decide the size.
pub(super) fn values(
    asked: &Asked,
    usual: &Asked,
    images: &Images,
    notes: &mut Vec<String>,
) -> Asked {
    let (mut draft, mut values) = (RunConfig::with_defaults(asked), Asked::default());
    let has_size = asked.preprocessing.image_size.is_some()
        || draft.training.image_size_schedule.last.is_some();
    if is_suitable(&draft, asked)
        && !has_size
        && let Some(own) = images.side(&draft.preprocessing, MANY_FILES)
        && let Some(side) = SIZES.into_iter().find(|side| own <= *side)
    {
        draft.preprocessing.image_size = side.into();
        values.preprocessing.image_size = Some(side.into());
        notes.push(format!(
            "image size: {side}, as most images have at most {own} px (--image-size chooses another)"
        ));
    }
    if !applies(&draft, asked) {
        return values;
    }
    let batch = asked.global_batch.unwrap_or(batch::SMALLEST);
    let training = images.training(&draft, MANY_FILES.min(STEPS.saturating_mul(batch)));
    let steps = training.map_or(STEPS, |images| images.div_ceil(batch).max(1));
    let epochs = (STEPS.div_ceil(steps) as u32)
        .min(MOST_EPOCHS)
        .max(usual.epochs.unwrap_or(1));
    (values.epochs, values.patience) = (Some(epochs), Some(epochs / 2));
    let training = &mut values.training;
    // BatchNorm's running statistics catch up with the weights in so many steps.
    let is_long = asked.epochs.unwrap_or(epochs) as usize * steps >= STEPS / 2;
    training.precise_batch_norm = is_long.then_some(0);
    // A flip can change a class, and a crop can remove a label or change a count.
    if asked.training.augment.is_none() && draft.layout.objective() == Objective::SingleLabel {
        training.augment = Some(Augment::Standard);
        training.hflip = Some(FlipChance::NEVER);
        training.crop_scale = Some(CROP_SCALE);
        training.affine_degrees = Some(DEGREES);
    }
    values
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::tests::{Case, assert_repeats, config};
    use crate::{Sources, Sweep};

    /// Writes `count` grey images of `side` px into each of two classes.
    fn write(folder: &Path, count: usize, side: usize) {
        let image = [
            format!("P5 {side} {side} 255\n").as_bytes(),
            &vec![0; side * side],
        ]
        .concat();
        for class in ["ant", "bee"] {
            std::fs::create_dir_all(folder.join(class)).unwrap();
            for number in 0..count {
                std::fs::write(folder.join(format!("{class}/{side}-{number}.pgm")), &image)
                    .unwrap();
            }
        }
    }

    /// Returns the image size, the epochs, the patience, the augmentation and the head's learning rate.
    fn chosen(data: &Path, settings: &str) -> String {
        let config = config(&format!(
            "data = {data:?}\npretrained = 'a.pth'\n{settings}"
        ));
        assert_repeats(&config);
        let texts = config.to_asked().texts();
        let values = ["image-size", "epochs", "patience", "augment"].map(|key| &*texts[key]);
        format!(
            "{} {:e}",
            values.join(" "),
            config.layer_lr.values().last().unwrap()
        )
    }

    #[test]
    fn the_size_follows_most_files_and_the_epochs_follow_their_number() {
        for (files, expected) in [
            (&[(10, 28)][..], "96 10 5 standard 1e-3"),
            (&[(300, 28)], "96 8 4 standard 1e-3"),
            (&[(1000, 8)], "96 4 2 standard 1e-3"),
            (&[(9, 128), (1, 300)], "128 10 5 standard 1e-3"),
            (&[(6, 28), (4, 300)], "224 4 2 none 5e-4"),
            (&[(10, 129)], "224 4 2 none 5e-4"),
        ] {
            let data = tempfile::tempdir().unwrap();
            (files.iter()).for_each(|(count, side)| write(data.path(), *count, *side));
            assert_eq!(chosen(data.path(), ""), expected, "{files:?}");
        }
    }

    #[test]
    fn held_out_images_do_not_decide_the_size() {
        let data = tempfile::tempdir().unwrap();
        write(&data.path().join("train"), 10, 28);
        write(&data.path().join("test"), 10, 300);
        assert!(chosen(data.path(), "").starts_with("96 "));
    }

    #[test]
    fn a_list_of_numbers_gets_no_crops() {
        let data = tempfile::tempdir().unwrap();
        write(data.path(), 10, 28);
        let rows = (0..10).map(|number| format!("ant/28-{number}.pgm,{number}.5\n"));
        let list = data.path().join("ages.csv");
        std::fs::write(&list, format!("path,age\n{}", String::from_iter(rows))).unwrap();
        assert_eq!(chosen(&list, "task = 'regression'"), "96 10 5 none 1e-3");
    }

    #[test]
    fn the_values_yield_to_flags() {
        let data = tempfile::tempdir().unwrap();
        write(data.path(), 10, 28);
        for (settings, expected) in [
            ("image-size = 96", "96 10 5 standard 1e-3"),
            ("image-size = 224", "224 4 2 none 5e-4"),
            ("image-size = '48x256'", "48x256 4 2 none 5e-4"),
            ("epochs = 3\nlayer-lr = 1e-4", "96 3 5 standard 1e-4"),
            ("augment = 'flip'", "96 10 5 flip 1e-3"),
            ("freeze = 'stem'", "224 4 2 none 5e-4"),
            ("model = 'convnext_tiny'", "224 4 2 none 1.5e-4"),
        ] {
            assert_eq!(chosen(data.path(), settings), expected, "{settings}");
        }
    }

    #[test]
    fn a_flip_that_the_user_asks_for_flips_in_a_new_and_in_a_repeated_run() {
        let small = "data = 'images'\npretrained = 'a.pth'\nimage-size = 96\n";
        let first = config(small);
        let repeated = Case::with(&[]).load(Some(&first.to_toml()), "--augment flip");
        let all = [
            first,
            config(&format!("{small}augment = 'flip'")),
            repeated.unwrap().config,
        ];
        assert_eq!(
            all.map(|config| config.training.hflip.value()),
            [0.0, 0.5, 0.5]
        );
    }

    #[test]
    fn a_run_of_few_steps_keeps_precise_batch_norm() {
        let data = tempfile::tempdir().unwrap();
        write(data.path(), 120, 28);
        let images = |more| {
            let settings = format!("data = {:?}\npretrained = 'a.pth'\n{more}", data.path());
            config(&settings).training.precise_batch_norm
        };
        assert_eq!(
            ["", "epochs = 9", "global-batch = 64"].map(images),
            [0, 256, 256]
        );
    }

    #[test]
    fn the_candidates_of_a_sweep_differ_only_in_what_it_varies() {
        let augments = |varied: &str| {
            let sources = |flags| Sources {
                flags,
                ..Sources::default()
            };
            let flags =
                toml::from_str("data = 'images'\npretrained = 'a.pth'\nimage-size = 96").unwrap();
            let sweep = Sweep {
                varied: vec![varied.parse().unwrap()],
                folds: 1,
            };
            let first = sweep.points(sources(flags)).unwrap().remove(0);
            RunConfig::load(&sources(first.flags))
                .unwrap()
                .config
                .training
                .augment
                != Augment::None
        };
        assert!(augments("seed=1,2"));
        assert!(!augments("model=resnet18,convnext_tiny") && !augments("freeze=none,stem"));
    }
}
