//! Tests of small replicas of well-known data sets, with their published names and formats. Each is read from its
//! root, its subfolders and its lists, unpacked and in archives. A refusal's advice is followed.

use std::io::Write;

use super::*;

/// A data set in the folder `data`, and in the archives `data.tar` and `data.zip`.
struct Replica(Folder);

impl Replica {
    /// Creates the `images`, and the other files with their texts.
    fn new(images: &str, texts: &[(&str, &str)]) -> Self {
        let (dir, mut tar) = (tree(""), tar::Builder::new(Vec::new()));
        let mut zip = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        let images = images.split_whitespace().map(|path| (path, "x"));
        for (path, text) in images.chain(texts.iter().copied()) {
            let file = dir.write(&format!("data/{path}"), text);
            tar.append_path_with_name(file, path).unwrap();
            zip.start_file(path, zip::write::SimpleFileOptions::default())
                .unwrap();
            zip.write_all(text.as_bytes()).unwrap();
        }
        dir.write("data.tar", tar.into_inner().unwrap());
        Self(dir.with("data.zip", zip.finish().unwrap().into_inner()))
    }

    /// Reads `source`, adding the flags that each refusal suggests.
    fn follow(mut source: Source) -> Manifest {
        let mut refusals = Vec::new();
        while refusals.len() < 3 {
            let refusal = match source.read() {
                Ok(manifest) => return manifest,
                Err(error) => error.to_string(),
            };
            let value = |flag: &str| {
                let (_, rest) = refusal.rsplit_once(flag)?;
                Some(
                    rest.split(' ')
                        .next()?
                        .trim_matches(['`', '?', ';', ','])
                        .to_owned(),
                )
            };
            if let Some(data) = value("--data ") {
                source.data = data.into();
            } else if let Some(column) = value("as in --label-column ") {
                source.layout.label_column = Some(column);
            } else if refusal.contains("--classes-from leaf-folders") {
                source.layout.classes_from = Some(settings::layout::ClassesFrom::LeafFolders);
            } else if refusal.contains("--task multi-label") {
                source.layout.task = Some(protocol::Objective::MultiLabel);
            }
            refusals.push(refusal);
        }
        panic!("{refusals:#?}");
    }

    /// Asserts that each of the `entries` leads to these images, with no warning and with a note that has these `words`.
    #[track_caller]
    fn assert_reads(&self, entries: &[&str], expected: &str, words: &str) {
        for holder in ["data", "data.tar", "data.zip"] {
            for entry in entries {
                let path = format!("{holder}/{entry}");
                let manifest = Self::follow(self.0.data(path.trim_end_matches('/')));
                assert_eq!(summary(&manifest), expected, "{path}: {:?}", manifest.notes);
                assert_eq!(manifest.warnings, [], "{path}");
                assert_contains(&manifest.notes.join("\n"), words);
            }
        }
    }
}

/// Describes each image by its file name, its class or its labels, and its split. Each must be readable.
fn summary(manifest: &Manifest) -> String {
    let image = |(file, at): (&DataFile, u32)| {
        assert_eq!(manifest.read(at).unwrap(), b"x");
        let label = |(at, value): (u32, f32)| {
            format!(
                "{}{}",
                manifest.classes[at as usize],
                if value.is_nan() { "?" } else { "" }
            )
        };
        let class = manifest.class_names().get(file.label as usize).cloned();
        let labels =
            class.unwrap_or_else(|| Vec::from_iter(file.targets.iter().map(label)).join("+"));
        let name = names::folder_and_name(&file.path).1;
        format!("{name}={labels}@{:?}", file.part).replace("@Any", "")
    };
    let mut images = Vec::from_iter(manifest.files.iter().zip(0..).map(image));
    images.sort();
    images.join(" ")
}

#[test]
fn oxford_iiit_pet() {
    let ids = [
        "Bengal_1",
        "Bengal_10",
        "Bengal_2",
        "Bengal_20",
        "Birman_1",
        "Birman_2",
        "pug_1",
        "pug_2",
    ];
    let images = ids.map(|id| {
        format!("images/{id}.jpg annotations/trimaps/{id}.png annotations/trimaps/._{id}.png")
    });
    let trainval = "Bengal_1 6 1 2\nBengal_10 6 1 2\nBirman_1 7 1 3\npug_1 26 2 17\n";
    let test = trainval.replace("_1", "_2");
    let all = format!(
        "#Image CLASS-ID SPECIES BREED ID\n#ID: 1:37 Class ids\n#SPECIES: 1:Cat 2:Dog\n{trainval}{test}"
    );
    let pets = Replica::new(
        &images.join(" "),
        &[
            ("images/Bengal_1.mat", "MATLAB"),
            ("annotations/README", "Pets"),
            (
                "annotations/xmls/Bengal_1.xml",
                "<annotation><bndbox></bndbox></annotation>",
            ),
            ("annotations/list.txt", &all),
            ("annotations/trainval.txt", trainval),
            ("annotations/test.txt", &test),
        ],
    );
    let expected = "Bengal_1.jpg=6@Train Bengal_10.jpg=6@Train Bengal_2.jpg=6@Test Bengal_20.jpg=6@Test \
                    Birman_1.jpg=7@Train Birman_2.jpg=7@Test \
                    pug_1.jpg=26@Train pug_2.jpg=26@Test";
    pets.assert_reads(
        &["", "images", "annotations", "annotations/list.txt"],
        expected,
        "trainval.txt",
    );
    let expected = "Bengal_1.jpg=6 Bengal_10.jpg=6 Birman_1.jpg=7 pug_1.jpg=26";
    pets.assert_reads(
        &["annotations/trainval.txt"],
        expected,
        "test.txt validates on them",
    );
    let advised = pets
        .0
        .data("data/annotations/trainval.txt --label-column=2");
    let advised = advised.validated_on(pets.0.join("data/annotations/test.txt"));
    assert!(summary(&advised.manifest()).ends_with("pug_2.jpg=26@Validation"));
}

#[test]
fn cub_200() {
    let class = |id: usize| ["001.Albatross", "002.Auklet"][id / 7];
    let lines =
        |line: &dyn Fn(usize) -> String| String::from_iter((1..=12).map(|id| line(id) + "\n"));
    let path = |id: usize| format!("{}/Bird_{id:04}", class(id));
    let images = lines(&|id| format!("CUB_200_2011/images/{}.jpg", path(id)));
    let masks = lines(&|id| format!("CUB_200_2011/segmentations/{}.png", path(id)));
    let texts = [
        ("attributes.txt", "1 has_bill_shape::dagger\n"),
        (
            "CUB_200_2011/classes.txt",
            "1 001.Albatross\n2 002.Auklet\n",
        ),
        (
            "CUB_200_2011/images.txt",
            &lines(&|id| format!("{id} {}.jpg", path(id))),
        ),
        (
            "CUB_200_2011/image_class_labels.txt",
            &lines(&|id| format!("{id} {}", 1 + id / 7)),
        ),
        (
            "CUB_200_2011/train_test_split.txt",
            &lines(&|id| format!("{id} {}", id % 2)),
        ),
        (
            "CUB_200_2011/bounding_boxes.txt",
            &lines(&|id| format!("{id} 60.0 27.0 325.0 304.0")),
        ),
        ("CUB_200_2011/parts/part_locs.txt", "1 1 0.0 0.0 0\n"),
        ("CUB_200_2011/attributes/certainties.txt", "1 not visible\n"),
    ];
    let expected = lines(&|id| {
        format!(
            "Bird_{id:04}.jpg={}@{}",
            class(id),
            ["Test", "Train"][id % 2]
        )
    });
    for images in [images.clone(), images + &masks] {
        let birds = Replica::new(&images, &texts);
        let entries = [
            "",
            "CUB_200_2011",
            "CUB_200_2011/images",
            "CUB_200_2011/images.txt",
            "CUB_200_2011/image_class_labels.txt",
            "CUB_200_2011/train_test_split.txt",
        ];
        birds.assert_reads(
            &entries,
            expected.replace('\n', " ").trim(),
            "the split is that of train_test_split.txt",
        );
        birds
            .0
            .data("data/CUB_200_2011/images")
            .assert_keeps_older_run();
    }
}

#[test]
fn tiny_imagenet() {
    let tiny = Replica::new(
        "tiny/train/n01/images/n01_0.JPEG tiny/train/n02/images/n02_0.JPEG tiny/val/images/val_0.JPEG \
         tiny/val/images/val_1.JPEG tiny/val/images/val_2.JPEG tiny/test/images/test_0.JPEG",
        &[
            ("tiny/wnids.txt", "n01\nn02\n"),
            (
                "tiny/words.txt",
                "n01\tgoldfish, Carassius auratus\nn02\ttabby\n",
            ),
            (
                "tiny/train/n01/n01_boxes.txt",
                "n01_0.JPEG\t0\t10\t63\t58\n",
            ),
            (
                "tiny/train/n02/n02_boxes.txt",
                "n02_0.JPEG\t0\t10\t63\t58\n",
            ),
            (
                "tiny/val/val_annotations.txt",
                "val_0.JPEG\tn02\t0\t32\t44\t62\nval_1.JPEG\tn01\t52\t55\t57\t59\nval_2.JPEG\tn01\t4\t0\t60\t55\n",
            ),
        ],
    );
    let expected = "n01_0.JPEG=n01@Train n02_0.JPEG=n02@Train val_0.JPEG=n02@Validation val_1.JPEG=n01@Validation \
                    val_2.JPEG=n01@Validation";
    tiny.assert_reads(
        &["", "tiny"],
        expected,
        "test: its images are not in class folders",
    );
    assert!(
        !tiny
            .0
            .data("data/tiny")
            .manifest()
            .notes
            .concat()
            .contains("not used")
    );
    tiny.assert_reads(
        &["tiny/train"],
        "n01_0.JPEG=n01 n02_0.JPEG=n02",
        "(test, val): --data ",
    );
    let apart = tiny
        .0
        .data("data/tiny/train")
        .validated_on(tiny.0.join("data/tiny/val"));
    assert_eq!(summary(&apart.manifest()), expected);
    let evaluated = tiny.0.data("data/tiny/val").evaluated().unwrap();
    assert_eq!(
        summary(&evaluated),
        "val_0.JPEG=n02 val_1.JPEG=n01 val_2.JPEG=n01"
    );
}

#[test]
fn a_flat_test_folder_is_labelled_by_a_list_with_the_classes() {
    let dir = tree("Train/0/1.png Train/1/2.png Test/3.png Test/4.png");
    let training = "Train/0/1.png=0@Train Train/1/2.png=1@Train";
    dir.write("Test.csv", "ClassId,Path\n1,Test/3.png\n0,Test/4.png\n");
    dir.assert_lists(
        "",
        &format!("{training} Test/4.png=0@Test Test/3.png=1@Test"),
    );
    let older = tree("Train/0/1.png Train/1/2.png Test/3.png").manifest();
    assert_eq!(
        described(&dir.data("").read_known(&older.fingerprint()).unwrap()),
        training
    );
    for labels in ["0,Test/3.png\n0,Test/4.png", "0,Test/3.png\n7,Test/4.png"] {
        dir.write("Test.csv", format!("ClassId,Path\n{labels}\n"));
        dir.assert_lists("", training);
    }
}

#[test]
fn pascal_voc() {
    let files = |id| {
        [
            "JPEGImages/#.jpg",
            "SegmentationClass/#.png",
            "SegmentationObject/#.png",
        ]
        .map(|file| {
            format!(
                "VOCdevkit/VOC2007/{} ",
                file.replace('#', &format!("00000{id}"))
            )
        })
    };
    let mut texts = vec![(
        "Annotations/000001.xml".to_owned(),
        "<annotation><bndbox></bndbox></annotation>".to_owned(),
    )];
    let marks = [("cat", [1, -1, 1, 0, -1]), ("train", [1, 1, -1, 1, 1])];
    for (set, ids) in [
        ("train", 1..4),
        ("val", 4..5),
        ("trainval", 1..5),
        ("test", 5..6),
    ] {
        let plain = String::from_iter(ids.clone().map(|id| format!("00000{id}\n")));
        texts.extend(
            ["Main", "Layout", "Segmentation"]
                .map(|task| (format!("ImageSets/{task}/{set}.txt"), plain.clone())),
        );
        for (label, marks) in marks {
            let lines = ids
                .clone()
                .map(|id| format!("00000{id} {:2}\n", marks[id - 1]));
            texts.push((format!("ImageSets/Main/{label}_{set}.txt"), lines.collect()));
        }
    }
    texts
        .iter_mut()
        .for_each(|(path, _)| path.insert_str(0, "VOCdevkit/VOC2007/"));
    let texts = Vec::from_iter(
        texts
            .iter()
            .map(|(path, text)| (path.as_str(), text.as_str())),
    );
    let voc = Replica::new(&String::from_iter((1..6).flat_map(files)), &texts);
    let training = "000001.jpg=cat+train@Train 000002.jpg=train@Train 000003.jpg=cat@Train";
    let expected = format!("{training} 000004.jpg=cat?+train@Validation 000005.jpg=train@Test");
    let below = ["", "/JPEGImages", "/ImageSets", "/ImageSets/Main"]
        .map(|folder| format!("VOCdevkit/VOC2007{folder}"));
    let entries = Vec::from_iter(below.iter().map(String::as_str).chain(["", "VOCdevkit"]));
    voc.assert_reads(&entries, &expected, "val.txt");
    let list = "VOCdevkit/VOC2007/ImageSets/Main/train.txt";
    voc.assert_reads(
        &[list],
        &training.replace("@Train", ""),
        "val.txt validates on them",
    );
}

#[test]
fn food_101() {
    let food = Replica::new(
        "food-101/images/pho/1.jpg food-101/images/pho/2.jpg food-101/images/pizza/3.jpg food-101/images/pizza/4.jpg \
         food-101/images/pho/5.jpg food-101/images/pho/6.jpg",
        &[
            ("food-101/README.txt", "Structure:\n"),
            ("food-101/meta/classes.txt", "pho\npizza\n"),
            ("food-101/meta/labels.txt", "Pho\nPizza\n"),
            ("food-101/meta/train.txt", "pho/1\npho/5\npizza/3\n"),
            ("food-101/meta/test.txt", "pho/2\npho/6\npizza/4\n"),
            (
                "food-101/meta/train.json",
                r#"{"pho": ["pho/1", "pho/5"], "pizza": ["pizza/3"]}"#,
            ),
            (
                "food-101/meta/test.json",
                r#"{"pho": ["pho/2", "pho/6"], "pizza": ["pizza/4"]}"#,
            ),
        ],
    );
    let expected = "1.jpg=pho@Train 2.jpg=pho@Test 3.jpg=pizza@Train 4.jpg=pizza@Test 5.jpg=pho@Train 6.jpg=pho@Test";
    let opt_out = "--exclude test.txt,train.txt";
    food.assert_reads(
        &["", "food-101", "food-101/images", "food-101/meta"],
        expected,
        opt_out,
    );
    food.assert_reads(
        &["food-101/meta/train.txt"],
        "1.jpg=pho 3.jpg=pizza 5.jpg=pho",
        "test.txt validates on them",
    );
    let drawn = food
        .0
        .data("data/food-101/images --exclude=test.txt,train.txt");
    assert_eq!(
        summary(&drawn.manifest()),
        "1.jpg=pho 2.jpg=pho 3.jpg=pizza 4.jpg=pizza 5.jpg=pho 6.jpg=pho"
    );
}

#[test]
fn eurosat() {
    for (folder, suffix) in [
        ("2750", "jpg"),
        (
            "ds/images/remote_sensing/otherDatasets/sentinel_2/tif",
            "tif",
        ),
    ] {
        let images = [
            "Forest/Forest_1",
            "Forest/Forest_2",
            "River/River_1",
            "River/River_2",
        ];
        let images = images
            .map(|image| format!("{folder}/{image}.{suffix}"))
            .join(" ");
        let expected = "Forest_1.#=Forest@Train Forest_2.#=Forest@Validation River_1.#=River@Train River_2.#=River@Test";
        let expected = expected.replace('#', suffix);
        let undivided = Vec::from_iter(
            expected
                .split(' ')
                .filter_map(|image| image.split('@').next()),
        );
        Replica::new(&images, &[]).assert_reads(&["", folder], &undivided.join(" "), "");
        // TorchGeo adds these split lists to both the RGB and the multispectral edition of EuroSAT.
        let lists = [
            ("eurosat-train.txt", "Forest_1.jpg\nRiver_1.jpg\n"),
            ("eurosat-val.txt", "Forest_2.jpg\n"),
            ("eurosat-test.txt", "River_2.jpg\n"),
        ];
        Replica::new(&images, &lists).assert_reads(&["", folder], &expected, "eurosat-val.txt");
    }
}

#[test]
fn lists_divide_class_folders_only_if_they_define_one_split() {
    let folders = || tree("images/a/1.jpg images/a/2.jpg images/b/3.jpg images/b/4.jpg");
    let undivided = "a/1.jpg=a a/2.jpg=a b/3.jpg=b b/4.jpg=b";
    let expected = "a/1.jpg=a@Train b/3.jpg=b@Train b/4.jpg=b@Train a/2.jpg=a@Test";
    let dir = folders().with(
        "metadata.csv",
        "file,split\n1.jpg,train\n2.jpg,test\n3.jpg,train\n",
    );
    dir.assert_lists("images", expected);
    dir.assert_says("images", &["1 image that it lacks"]);
    let dir = folders().with("labels/test1.txt", "a/2.jpg\n");
    dir.assert_says("images", &["test1.txt name no training images"]);
    let dir = dir
        .with("labels/train1.txt", "a/1.jpg\nb/3.jpg\n")
        .with("labels/train2.txt", "a/2.jpg\nb/3.jpg\n")
        .with("labels/test2.txt", "a/1.jpg\n");
    dir.assert_lists("images", undivided);
    dir.assert_says("images", &["into several sets", "--exclude"]);
    dir.assert_lists("images --exclude=*2.txt", expected);
    let predicted = folders().with("test.csv", "path,label,probability,error\na/2.jpg,a,0.9,\n");
    assert_eq!(predicted.data("images").manifest().notes, [""; 0]);
    let of_other_data = folders()
        .with("train.txt", "x/a/1.jpg\n")
        .with("test.txt", "x/a/2.jpg\n");
    of_other_data.assert_lists("images", undivided);
    of_other_data.assert_says("images", &["test.txt seems to hold a split"]);
}
