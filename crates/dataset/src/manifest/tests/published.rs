//! Tests of data sets in the layouts in which they are published.

use serde_json::json;

use super::*;

const THREE: &str = "x/1.jpg x/2.jpg x/3.jpg";

#[test]
fn a_kaggle_folder_is_read_through_its_list() {
    let dir = tree("train_images/1.jpg train_images/2.jpg test_images/1.jpg:2")
        .with("train.csv", "image_id,label\n1.jpg,a\n2.jpg,b\n")
        .with("test.csv", "image_id,site\n1.jpg,north\n")
        .with("sample_submission.csv", "image_id,label\n1.jpg,a\n");
    for data in ["", "train.csv"] {
        dir.assert_lists(data, "train_images/1.jpg=a train_images/2.jpg=b");
    }
    dir.assert_says("", &["are those in train.csv"]);
    for files in ["train/1.jpg test1/2.jpg", "images/1.jpg masks/1.png"] {
        tree(files).assert_says("", &["not classes", "--classes-from folders"]);
    }
}

#[test]
fn class_folders_stay_the_classes_unless_a_list_contradicts_them() {
    let files = "p/1.jpg p/2.jpg q/3.jpg q/4.jpg";
    let crossing = "\np/1.jpg,a\np/2.jpg,b\nq/3.jpg,a\nq/4.jpg,b\n";
    let by_list = "p/1.jpg=a q/3.jpg=a p/2.jpg=b q/4.jpg=b";
    let by_folders = "p/1.jpg=p p/2.jpg=p q/3.jpg=q q/4.jpg=q";
    let dir = tree(files).with("l.csv", format!("path,label{crossing}"));
    dir.assert_lists("", by_list);
    dir.assert_lists("--classes-from=folders", by_folders);
    let dir = tree(files).with("l.csv", format!("path,colour{crossing}"));
    dir.assert_lists("", by_folders);
    dir.assert_says("", &["l.csv are not used", "--classes-from list"]);
    dir.assert_lists("--classes-from=list", by_list);
    tree(files).assert_says("--label-column=a", &["holds no list"]);
}

#[test]
fn several_lists_are_named_unless_they_are_the_splits() {
    let (one, other) = ("x/1.jpg 0\nx/2.jpg 1\n", "x/3.jpg 1\n");
    let dir = tree(THREE)
        .with("a.txt", one)
        .with("b.txt", other)
        .with("README.txt", "Our 3 images\n");
    dir.assert_says("", &["several lists of images: a.txt, b.txt;", "--data"]);
    let dir = tree(THREE)
        .with("lists/train.txt", one)
        .with("lists/val.txt", other);
    dir.assert_lists("", "x/1.jpg=0@Train x/2.jpg=1@Train x/3.jpg=1@Validation");
    let dir = tree(THREE)
        .with("train.txt", one)
        .with("val.txt", "x/3.jpg,1\nx/4.jpg,1,2\n");
    dir.assert_says("", &["val.txt`, line 2: 3 values"]);
}

#[test]
fn each_split_folder_may_have_its_own_list_also_in_an_archive() {
    let expected = "train/1.jpg=a@Train train/2.jpg=b@Train test/1.jpg=b@Test";
    for (name, train, test) in [
        (
            "metadata.csv",
            "file_name,label\n1.jpg,a\n2.jpg,b\n",
            "file_name,label\n1.jpg,b\n",
        ),
        (
            "metadata.jsonl",
            "{\"file_name\":\"1.jpg\",\"label\":\"a\"}\n{\"file_name\":\"2.jpg\",\"label\":[\"b\"]}\n",
            "{\"file_name\":\"1.jpg\",\"label\":\"b\"}\n",
        ),
        (
            "_classes.csv",
            "filename, a, b\n1.jpg, 1, 0\n2.jpg, 0, 1\n",
            "filename, a, b\n1.jpg, 0, 1\n",
        ),
    ] {
        let dir = tree("train/1.jpg train/2.jpg test/1.jpg:2")
            .with(&format!("train/{name}"), train)
            .with(&format!("test/{name}"), test);
        dir.assert_lists("", expected);
        let apart = dir.data("train").validated_on(dir.join("test"));
        assert!(described(&apart.manifest()).ends_with(" validation/1.jpg=b@Validation"));
        let mut tar = tar::Builder::new(Vec::new());
        tar.append_dir_all(".", dir.path()).unwrap();
        dir.write("all.tar", tar.into_inner().unwrap());
        dir.assert_lists("all.tar", expected);
        dir.assert_lists(&format!("all.tar/train/{name}"), "1.jpg=a 2.jpg=b");
    }
}

#[test]
fn the_lists_of_other_tools_give_the_same_images_and_labels() {
    let task = |image: &str, choice: &str| {
        let result = json!([{"from_name": "kind", "value": {"choices": [choice]}}]);
        let cancelled = json!({"was_cancelled": true, "result": [{"value": {"choices": ["z"]}}]});
        json!({"id": 1, "data": {"image": image}, "annotations": [{"result": result}, cancelled]})
    };
    let export = |prefix: &str, one: &str, other: &str| {
        let [one, other] = [one, other].map(|name| format!("{prefix}{name}"));
        json!([task(&one, "a"), task(&other, "b")])
    };
    let uploaded = export("/data/upload/7/", "0a1b2c3d-1.jpg", "ffffffff-2.jpg");
    let local = export("/data/local-files/?d=", "y/x/1.jpg", "y%2Fx%2F2.jpg");
    #[rustfmt::skip]
    let lists = [
        ("l.txt", "x/1.jpg a\nx/2.jpg b\nx/3.jpg\n"),
        ("l.txt", "# two images\nx/1.jpg\ta\r\nx/2.jpg\tb\r\n"),
        ("l.txt", "image label\nx/1.jpg a\nx/2.jpg b\n"),
        ("l.txt", "x/1 a\nx/2 b\n"),
        ("l.txt", "x/1.jpg 0 a\nx/2.jpg 1 b\n"),
        ("l.csv", "x/1.jpg;a\nx/2.jpg;b\n"),
        ("l.csv", "a, x/1.jpg\nb, x/2.jpg\n"),
        ("l.csv", "Foto;Klasse\nC:\\Fotos\\x\\1.JPG;a\nC:\\Fotos\\x\\2.jpg;b\n"),
        ("l.csv", "path,label\nall/x/1.jpg,a\nall/x/2.jpg,b\nall/x/3.jpg,\n"),
        ("l.csv", "Width,ClassId,Path\n30,a,x/1.jpg\n40,b,x/2.jpg\n"),
        ("l.csv", "lesion_id,image_id,dx,dx_type\n7,1,a,histo\n8,2,b,histo\n"),
        ("l.csv", "id,photo,label\n8,1.jpg,a\n9,2.jpg,b\n"),
        ("l.csv", "image,a,b,c\n1,1.0,0.0,0.0\n2,0.0,1.0,0.0\n3,0.0,0.0,0.0\n"),
        ("l.csv", "annotator,choice,id,image\n1,a,5,http://h/1.jpg?k=1\n1,b,6,http://h/2.jpg\n1,,7,http://h/3.jpg\n"),
        ("l.json", &uploaded.to_string()),
        ("l.json", &local.to_string()),
    ];
    for (name, text) in lists {
        let dir = tree(THREE).with(name, text);
        for data in [name, ""] {
            let manifest = dir.data(data).read().expect(text);
            assert_eq!(described(&manifest), "x/1.jpg=a x/2.jpg=b", "{text}");
        }
    }
    let dir = tree("")
        .with("my cat.jpg", "1")
        .with("2.jpg", "2")
        .with("l.txt", "my cat.jpg big cat\n2.jpg dog\n");
    dir.assert_lists("l.txt", "my cat.jpg=big cat 2.jpg=dog");
}

#[test]
fn ambiguous_columns_are_named_with_the_flag_that_chooses() {
    #[rustfmt::skip]
    let lists = [
        ("x/1.jpg, 0, 0\nx/2.jpg, 1, 0\nx/3.jpg, 1, 1\n", "2 (2 values), 3 (2 values)", "label-column=3"),
        ("path,old,new\nx/1.jpg,a,0\nx/2.jpg,b,0\nx/3.jpg,c,1\n", "old (3 values)", "label-column=New"),
        ("path,p,q\nx/1.jpg,0,0\nx/2.jpg,0,0\nx/3.jpg,0,1\n", "not one-hot", "label-column=q"),
        ("path,p,q\nx/1.jpg,1,0\nx/2.jpg,1,0\nx/3.jpg,1,1\n", "line 4: `x/3.jpg` has several labels (p, q)", "label-column=q"),
        ("left,right,label\n7.jpg,1.jpg,0\n8.jpg,2.jpg,0\n9.jpg,3.jpg,1\n", "left, right", "path-column=right"),
    ];
    for (text, words, flag) in lists {
        let dir = tree(THREE).with("l.csv", text);
        let name = flag.split_once('=').unwrap().0;
        for data in ["l.csv", ""] {
            dir.assert_says(data, &[words, name]);
            dir.assert_lists(&format!("{data} --{flag}"), "x/1.jpg=0 x/2.jpg=0 x/3.jpg=1");
        }
        let words = ["`z` names none of the columns"];
        dir.assert_says(&format!("l.csv --{name}=z"), &words);
    }
}

#[test]
fn ids_are_found_in_every_folder_but_not_among_masks_or_test_images() {
    let dir = tree("one/1.jpg two/deep/2.png two/3.jpg masks/1.png masks/4.png test/4.jpg")
        .with("train.csv", "id,label\n1,a\n2,b\n3,b\n4,b\n");
    dir.assert_lists("train.csv", "one/1.jpg=a 4=b two/3.jpg=b two/deep/2.png=b");
    dir.assert_says("train.csv", &["no file exists for 1 of the 4 rows"]);
    let dir = tree("large/1.jpg large/2.jpg small/1.jpg small/2.jpg")
        .with("l.csv", "id,label\n1,a\n2,b\n");
    dir.assert_says("l.csv", &["large/1.jpg or small/1.jpg", "--exclude small"]);
    dir.assert_lists("l.csv --exclude=large", "small/1.jpg=a small/2.jpg=b");
    // Numbers without their leading zeros, whose images lie beside their masks.
    let dir = tree("001.bmp 001.png 2.bmp 2.png").with("l.csv", "id,label\n1,a\n2,b\n");
    dir.assert_says("l.csv", &["001.png or 001.bmp", "--exclude '*.png'"]);
    dir.assert_lists("l.csv --exclude=*.png", "001.bmp=a 2.bmp=b");
    // macOS stores ä as two code points.
    let dir = tree("a/1.jpg a\u{308}/1.jpg").with("l.csv", "a/1.jpg,a\n\u{e4}/1.jpg,b\n");
    dir.assert_lists("l.csv", "a/1.jpg=a a\u{308}/1.jpg=b");
}

#[test]
fn labels_that_are_no_classes_are_skipped_merged_or_noted() {
    let list = |text: &str| tree(THREE).with("l.csv", text);
    for mark in ["NA", "nan", "NULL", "no_label", "-1"] {
        let dir = list(&format!(
            "path,label\nx/1.jpg,a\nx/2.jpg,b\nx/3.jpg,{mark}\n"
        ));
        dir.assert_says("l.csv", &["has no label", &format!("--exclude {mark} ")]);
        dir.assert_lists(&format!("l.csv --exclude={mark}"), "x/1.jpg=a x/2.jpg=b");
    }
    let dir = list("path,label,split\nx/1.jpg,0,train\nx/2.jpg,1,train\nx/3.jpg,-1,test\n");
    dir.assert_lists("l.csv", "x/1.jpg=0@Train x/2.jpg=1@Train");
    dir.assert_says("l.csv", &["skipped 1 row without a label", "-1"]);
    let dir = list("path,label\nx/1.jpg,1\nx/2.jpg,1.0\nx/3.jpg,1.5\n");
    dir.assert_lists("l.csv", "x/1.jpg=1 x/2.jpg=1 x/3.jpg=1.5");
    let dir = list("path,patient_id\nx/1.jpg,7\nx/2.jpg,7\nx/3.jpg,8\n");
    dir.assert_says("l.csv", &["patient_id, which look like ids"]);
    let dir = list("path,labels\nx/1.jpg,a\nx/2.jpg,b\nx/3.jpg,a b\n");
    dir.assert_says("l.csv", &["`a b`", "multi-label"]);
    let dir = tree("a/1.jpg a/2.jpg b/3.jpg")
        .with("l.csv", ",filename\n0,a/1.jpg\n1,a/2.jpg\n2,b/3.jpg\n");
    let words = ["no column of labels", "--classes-from leaf-folders"];
    dir.assert_says("l.csv", &words);
    let expected = "a/1.jpg=a a/2.jpg=a b/3.jpg=b";
    dir.assert_lists("l.csv --classes-from=leaf-folders", expected);
}

#[test]
fn a_flawed_cell_is_named_only_if_it_is_used() {
    let dir = tree(THREE);
    dir.write("l.csv", b"path,label,note\nx/1.jpg,a,38\xb0C\nx/2.jpg,b,\n");
    dir.assert_lists("l.csv", "x/1.jpg=a x/2.jpg=b");
    let text = format!("path,a,b\n{}x/2.jpg,0,#REF!\n", "x/1.jpg,1,0\n".repeat(9));
    dir.write("l.csv", text.as_bytes());
    dir.assert_says("l.csv", &["b is `#REF!` in line 11"]);
}

#[test]
fn a_run_of_an_older_version_finds_its_list_again() {
    // Each fingerprint is that of the files and classes which the older version listed.
    let ids = "id,label\n1,a\n2,b\n3,b\n";
    #[rustfmt::skip]
    let cases = [
        ("train_images/1.jpg train_images/2.jpg train_images/3.jpg test_images/4.jpg", ids, "",
         "87ebeba50dc39c55662755cc3ede540f535e2a813dbb968f80907e328837b905"),
        ("train/1.jpg test1/2.jpg", "", "",
         "4691364a873f3fda9a4e0edfda51d7bf2f9ca928ed003e4c84da6a622913f578"),
        ("p/1.jpg p/2.jpg q/3.jpg", ids, "l.csv",
         "037349d790ec21d23b71fce0e2709b17c08498c42ac44aa30c238ab0be6825b1"),
        (THREE, "path,label\nx/1.jpg,1\nx/2.jpg,1.0\nx/3.jpg,2\n", "l.csv",
         "f6e80412606f6b68de18ae74e8bcb8188f3bae7a1bf262dce21a4152aa66395a"),
        (THREE, "path,label,group\nx/1.jpg,a,1\nx/2.jpg,a,2\nx/3.jpg,b,2\n", "l.csv",
         "710993939b7e6cc480f9443f4fe03b091990cbf3cf6ddc760aee612e2d488c64"),
    ];
    for (files, list, data, print) in cases {
        let dir = tree(files).with("l.csv", list);
        let source = dir.data(data);
        let now = source.read().map(|now| now.fingerprint());
        assert_ne!(now.ok().as_deref(), Some(print), "{files}");
        let known = source.read_known(print).unwrap();
        assert_eq!(known.fingerprint(), print);
        let evaluated = source.read_with_classes(&known.classes).unwrap();
        assert_eq!(evaluated.classes, known.classes);
    }
}
