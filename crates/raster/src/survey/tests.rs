use models::bands::{BandNames, Bands, Declarations, Window};
use models::preprocessing::{BitDepth, Preprocessing};
use protocol::warning::WarningKind;

use super::{Choice, Request, Summary, choose};
use crate::levels::layers;
use crate::tests::{declared_as, dicom_with, noise, npy, raster, settings};
use crate::tiff::tests::{Page, array_pages, file_of};

const SIDE: usize = 64;
const FILES: u32 = 36;

/// Surveys files whose class is their number modulo 3.
fn survey(range: &str, file: impl Fn(u32) -> Vec<u8>) -> Choice {
    let preprocessing = &Preprocessing {
        declarations: Declarations::Auto,
        band_names: BandNames::Auto,
        bit_depth: BitDepth::Auto,
        ..settings("auto", range)
    };
    let summary = |number: u32| {
        Summary::of(
            format!("file{number}"),
            number % 3,
            &file(number),
            preprocessing,
        )
    };
    let summaries = Vec::from_iter((0..FILES).map(|number| summary(number).unwrap()));
    let request = Request {
        preprocessing,
        has_bit_depth: false,
    };
    choose(&summaries, summaries.len(), request).unwrap()
}

fn window(choice: &Choice) -> Window {
    choice.intensity_range.window(0).unwrap()
}

fn kinds(choice: &Choice) -> Vec<WarningKind> {
    choice.warnings.iter().map(|warning| warning.kind).collect()
}

#[test]
fn other_units_are_named_but_other_spellings_are_not() {
    let found = |odd: &str| {
        let choice = survey("0:1000", |number| {
            let values = noise(number).map(|value| (1000.0 * value) as u16);
            let page = Page::of([16, 16, 2], &Vec::from_iter(values.take(512)));
            file_of(&[page.described("unittype", &[if number < 9 { odd } else { "degC" }; 2])])
        });
        let warning = choice.warnings.into_iter().next()?;
        Some((warning.kind, warning.count?))
    };
    assert_eq!(found("degF"), Some((WarningKind::MixedUnits, 9)));
    assert_eq!(found("Celsius"), None);
}

/// Returns a file with bands of these `names`. The values of `VV` are below 100, and all others above 1000.
fn radar(names: &[&str]) -> Vec<u8> {
    let pixel = |at: u16| {
        names
            .iter()
            .map(move |name| at + if *name == "VV" { 0 } else { 1000 })
    };
    let values = Vec::from_iter((0..100).flat_map(pixel));
    file_of(&[Page::of([10, 10, names.len() as u16], &values).described("description", names)])
}

#[test]
fn named_bands_are_matched_by_their_names() {
    let orders: [&[&str]; 4] = [
        &["VH", "VV"],
        &["angle", "VV", "VH"],
        &["VV", "VH"],
        &["VV", "VH"],
    ];
    let choice = survey("auto", |number| radar(orders[number as usize % 4]));
    assert_eq!(choice.band_names.to_string(), "VV,VH");
    assert_eq!(choice.intensity_range.to_string(), "0:99,1000:1099");
    assert_eq!(kinds(&choice), []);
    let reading = Preprocessing {
        bands: choice.bands,
        band_names: choice.band_names,
        intensity_range: choice.intensity_range,
        ..Preprocessing::TORCHVISION
    };
    let levels = orders.map(|names| layers(&raster(&radar(names)), &reading).unwrap());
    assert!(levels.iter().all(|own| *own == levels[3]));
    let dated = survey("auto", |number| radar(&["VV", &format!("day {number}")]));
    assert_eq!(dated.band_names, BandNames::None);
}

#[test]
fn given_names_select_the_bands_or_are_refused() {
    let bands = |names: &str| {
        let preprocessing = &Preprocessing {
            band_names: names.parse().unwrap(),
            ..settings("auto", "auto")
        };
        let file = Summary::of(
            "file".to_owned(),
            0,
            &radar(&["VV", "VH", "angle"]),
            preprocessing,
        );
        let request = Request {
            preprocessing,
            has_bit_depth: false,
        };
        choose(&[file.unwrap()], 1, request).map(|choice| choice.bands.to_string())
    };
    assert_eq!(bands("vh,vv").unwrap(), "2,1");
    assert!(bands("HH").unwrap_err().ends_with("file has VV,VH,angle"));
}

#[test]
fn the_scale_of_a_few_files_is_applied() {
    let choice = survey("auto", |n| match n % 4 {
        0 => file_of(&[page(scene(n, 6000.0, 0.0)).scaled(10.0, 0.0)]),
        _ => file_of(&[page(scene(n, 60000.0, 0.0))]),
    });
    assert!(choice.intensity_range.is_fixed());
    assert_eq!(choice.declarations, Declarations::Units);
}

/// Returns noise from 380 to 420.
fn background(seed: u32) -> Vec<f32> {
    let values = noise(seed).take(SIDE * SIDE);
    values.map(|value| 380.0 + 40.0 * value).collect()
}

/// Returns a smooth image from 0 to 1, times `scale`, plus `offset`.
fn scene(seed: u32, scale: f32, offset: f32) -> Vec<f32> {
    let phase = 6.0 * noise(seed).next().unwrap();
    let value = |at: usize| 0.5 + 0.5 * ((at % SIDE + at / SIDE) as f32 / 9.0 + phase).sin();
    (0..SIDE * SIDE)
        .map(|at| value(at) * scale + offset)
        .collect()
}

/// Adds `height` to a square with this `side`.
fn with_spot(mut values: Vec<f32>, side: usize, height: f32) -> Vec<f32> {
    for at in 0..side * side {
        values[(20 + at / side) * SIDE + 30 + at % side] += height;
    }
    values
}

fn with_margin(mut values: Vec<f32>, rows: usize, fill: f32) -> Vec<f32> {
    values[..rows * SIDE].fill(fill);
    values
}

fn array(values: Vec<f32>) -> Vec<u8> {
    let bytes = Vec::from_iter(values.into_iter().flat_map(f32::to_le_bytes));
    npy("<f4", &format!("{SIDE}, {SIDE}"), &bytes)
}

fn page(values: Vec<f32>) -> Page {
    let values = Vec::from_iter(values.into_iter().map(|value| value as u16));
    Page::of([SIDE as u16, SIDE as u16, 1], &values)
}

#[test]
fn photographs_of_16_bits_get_the_one_depth_that_holds_the_brightest() {
    for (white, depth) in [
        (1000, BitDepth::Ten),
        (4000, BitDepth::Twelve),
        (16_000, BitDepth::Fourteen),
    ] {
        // The classes are four times apart in brightness, which a depth for each file would erase.
        let choice = survey("none", |number| {
            let own = if number % 3 == 0 { white } else { white / 4 };
            let values = Vec::from_iter(
                noise(number)
                    .map(|value| (own as f32 * value) as u16)
                    .take(256),
            );
            file_of(&[Page::of([16, 16, 1], &values)])
        });
        assert_eq!(choice.bit_depth, Some(depth), "{choice:?}");
    }
}

/// Returns a radiograph that declares `bits`, and whose values reach `white`.
fn radiograph(seed: u32, bits: u8, white: u16, has_window: bool) -> Vec<u8> {
    let values = scene(seed, white.into(), 0.0).into_iter();
    let pixels = Vec::from_iter(values.flat_map(|value| (value as u16).to_le_bytes()));
    let [centre, width] = [white / 2, white].map(|number| format!("{number:6}"));
    let attributes: [([u16; 2], &str, &[u8]); 6] = [
        ([0x28, 0x10], "US", &[SIDE as u8, 0]),
        ([0x28, 0x11], "US", &[SIDE as u8, 0]),
        ([0x28, 0x101], "US", &[bits, 0]),
        ([0x7FE0, 0x10], "OW", &pixels),
        ([0x28, 0x1050], "DS", centre.as_bytes()),
        ([0x28, 0x1051], "DS", width.as_bytes()),
    ];
    dicom_with(&attributes[..if has_window { 6 } else { 4 }])
}

#[test]
fn the_range_keeps_small_objects_on_noise_even_if_few_files_have_them() {
    let heights = |n: u32| [600.0, 1800.0, 5400.0][n as usize % 3];
    let graded = survey("auto", |n| {
        file_of(&[page(with_spot(background(n), 3, heights(n)))])
    });
    assert!(window(&graded).high > 5700.0, "{graded:?}");
    assert_eq!(kinds(&graded), []);
    let spotted =
        |height: f32| move |n| array(with_spot(background(n), if n < 3 { 3 } else { 0 }, height));
    let rare = survey("auto", spotted(3000.0));
    assert!(
        window(&rare).high > 3300.0 && rare.warnings.is_empty(),
        "{rare:?}"
    );
    assert!(window(&survey("auto", spotted(-300.0))).low < 120.0);
}

#[test]
fn extremes_on_a_scene_count_only_if_they_tell_the_classes_apart() {
    let high = |side: usize, has_spot: fn(u32) -> bool| {
        let file = |n| {
            array(with_spot(
                scene(n, 1000.0, 0.0),
                side * usize::from(has_spot(n)),
                5000.0,
            ))
        };
        window(&survey("auto", file)).high
    };
    for side in [1, 3] {
        assert!(high(side, |n| n % 3 == 1) > 5000.0);
        assert!(high(side, |n| n < 12) < 1001.0);
    }
}

#[test]
fn hot_pixels_do_not_widen_the_range() {
    let hot = |n| {
        array(with_spot(
            background(n),
            1,
            60000.0 * noise(n).next().unwrap(),
        ))
    };
    assert!(window(&survey("auto", hot)).high < 421.0);
}

#[test]
fn speckle_does_not_widen_the_range() {
    let speckle = |n| noise(n).map(|value| -(1.0 - value).ln()).take(SIDE * SIDE);
    let rows = |n| with_spot(speckle(n).collect(), 2, 6.0);
    assert!(window(&survey("auto", |n| array(rows(n)))).high < 6.0);
}

#[test]
fn undeclared_fill_is_left_out_and_named() {
    for (fill, rows) in [
        (-999.0, 8),
        (65535.0, 40),
        (0.0, 8),
        (-1234.0, 8),
        (-999.0, SIDE),
    ] {
        let rows = |n: u32| if n.is_multiple_of(5) { rows } else { 0 };
        let choice = survey("auto", |n| {
            array(with_margin(scene(n, 100.0, 900.0), rows(n), fill))
        });
        let Window { low, high } = window(&choice);
        assert!(low >= 900.0 && high <= 1000.0, "{choice:?}");
        assert!(choice.notes[0].contains(&format!("without the fill value {fill}")));
        assert_eq!(kinds(&choice), [], "{fill}");
    }
}

#[test]
fn fill_does_not_set_the_white_of_a_photograph_or_of_an_image_that_is_scaled_by_itself() {
    let values = |n| with_margin(scene(n, 12000.0, 0.0), 8 * (n as usize % 2), 65535.0);
    assert!(window(&survey("auto", |n| file_of(&[page(values(n))]))).high <= 12000.0);
    let last_level = |declarations| {
        let mut settings = declared_as(declarations);
        settings.intensity_range = "per-image".parse().unwrap();
        let levels = layers(&raster(&array(values(1))), &settings).unwrap();
        levels[0][3 * 8 * SIDE..].iter().copied().max().unwrap()
    };
    assert_eq!([last_level("masks"), last_level("ignore")], [255, 47]);
}

#[test]
fn a_background_of_zero_is_no_fill_if_objects_come_near_it() {
    let file = |n: u32| {
        array(with_margin(
            scene(n, 50.0, 600.0 + 2000.0 * (n % 3) as f32),
            50,
            0.0,
        ))
    };
    assert_eq!(window(&survey("auto", file)).low, 0.0);
}

#[test]
fn radiographs_are_scaled_by_what_makes_them_alike() {
    let chosen = |kinds: [(u8, u16); 4], has_window| {
        let file = |n: u32| {
            let (bits, white) = kinds[n as usize % 4];
            radiograph(n, bits, white, has_window)
        };
        let choice = survey("auto", file);
        (choice.declarations.to_string(), choice.warnings.len())
    };
    let usual = (12, 4095);
    let depths = [(10, 1023), usual, usual, (16, 65535)];
    assert_eq!(chosen(depths, true), ("12-bit".to_owned(), 0));
    assert_eq!(
        chosen([(8, 255), usual, usual, usual], false),
        ("12-bit".to_owned(), 0)
    );
    assert_eq!(
        chosen([(16, 4095), usual, usual, usual], true),
        ("units".to_owned(), 0)
    );
    let undeclared = depths.map(|(_, white)| (16, white));
    assert_eq!(chosen(undeclared, true), ("window".to_owned(), 0));
    assert_eq!(chosen(undeclared, false), ("16-bit".to_owned(), 1));
}

#[test]
fn many_files_with_few_levels_get_a_warning_but_plain_scenes_do_not() {
    let mixed = |n: u32| {
        array(scene(
            n,
            if n.is_multiple_of(9) { 4095.0 } else { 65535.0 },
            0.0,
        ))
    };
    for choice in [survey("auto", mixed), survey("0:65535", mixed)] {
        assert_eq!(kinds(&choice), [WarningKind::FewLevels]);
        assert_eq!(choice.warnings[0].count, Some(4));
        assert!(
            choice.warnings[0]
                .remedy
                .contains("--intensity-range per-image")
        );
    }
    assert_eq!(kinds(&survey("per-image", mixed)), []);
    let too_wide = survey("0:65535", |n| array(background(n)));
    assert_eq!(kinds(&too_wide), [WarningKind::FewLevels]);
    let with_water = |n: u32| {
        array(scene(
            n,
            if n.is_multiple_of(3) { 60.0 } else { 4000.0 },
            300.0,
        ))
    };
    assert_eq!(kinds(&survey("auto", with_water)), []);
}

#[test]
fn a_given_range_may_be_in_stored_or_in_declared_units() {
    let file = |n| file_of(&[page(scene(n, 2000.0, 1000.0)).scaled(1e-4, -0.1)]);
    let estimated = survey("auto", file);
    assert!(
        (0.19..=0.2).contains(&window(&estimated).high),
        "{estimated:?}"
    );
    for (choice, expected) in [
        (estimated, Declarations::Units),
        (survey("0:0.2", file), Declarations::Units),
        (survey("0:3000", file), Declarations::Masks),
    ] {
        assert_eq!((choice.declarations, kinds(&choice)), (expected, vec![]));
    }
    let shifted = |n: u32| file_of(&[page(scene(n, 2000.0, 0.0)).scaled(1e-4, f64::from(n % 2))]);
    assert_eq!(
        kinds(&survey("0:3000", shifted)),
        [WarningKind::UnappliedScales]
    );
}

#[test]
fn an_array_with_a_page_for_each_row_is_no_photograph() {
    let choice = survey("auto", |_| file_of(&array_pages([8, 8, 6], "")));
    assert_eq!(choice.bands, Bands::All(Some(6)));
    let photographs = survey("auto", |n| file_of(&[page(scene(n, 60000.0, 0.0))]));
    assert_eq!(photographs.declarations, Declarations::Auto);
}

#[test]
fn rows_as_pages_without_a_recorded_shape_get_a_warning() {
    let choice = survey("auto", |_| file_of(&vec![Page::of([8, 2, 1], &[7; 16]); 8]));
    assert!(kinds(&choice).contains(&WarningKind::SwappedAxes));
}
