//! Tests of `--teacher`, `--max-model-size` and `--max-latency`. `python/tests/test_students.py` has a limit that needs int8.

use std::fs;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::tasks::IMAGES;
use integration_tests::{
    Ended, METRICS, PATIENT, Run, assert_contains, assert_lacks, assert_one_line, assert_succeeded,
    coordinator, flag, printed, read, words,
};
use serde_json::{Value, json};

use crate::data::measurements::arrays;
use crate::results::review::{Project, UNLABELLED};
use crate::training::backbones::write_weights;

const CLASSES: &str = "--data=classes.csv --test-fraction=0.2";
const STUDENT: &str = "--model=tiny --image-size=32 --lr=1e-3 --global-batch=16 --epochs=4 --device=cpu --precision=fp32 \
    --threads-per-worker=1 --unlabelled=inbox";

fn start(project: &Project, teacher: &Ended, flags: &[&str]) -> Run {
    Run::start_in(
        &project.0,
        &[
            &words(STUDENT),
            METRICS,
            &[flag("teacher", teacher.path()).as_str()],
            flags,
        ]
        .concat(),
    )
}

fn unlabelled(student: &Ended) -> Vec<Value> {
    student.json("corrections.json")["distillation"]["unlabelled"]
        .as_array()
        .unwrap()
        .clone()
}

/// Returns the soft target of the first output for an unlabelled image, and what the teacher predicts for that image.
fn target_and_prediction(project: &Project, teacher: &Ended, student: &Ended) -> (f64, Value) {
    let image = &unlabelled(student)[0];
    let path = project.path("inbox").join(image["entry"].as_str().unwrap());
    let [line, _] = teacher.ask("predict", &["--json", path.to_str().unwrap()], 0);
    let first = image["targets"]
        .as_array()
        .unwrap()
        .iter()
        .find(|pair| pair[0] == 0);
    (
        first.map_or(0.0, |pair| pair[1].as_f64().unwrap()),
        serde_json::from_str(&line).unwrap(),
    )
}

/// Replaces the stored soft targets by uniform ones, and removes the unlabelled images.
fn store_uniform_targets(student: &Ended) {
    let mut stored = student.json("corrections.json");
    stored["distillation"]["unlabelled"] = json!([]);
    for row in stored["distillation"]["labelled"]
        .as_object_mut()
        .unwrap()
        .values_mut()
    {
        *row = json!([[0, 0.5], [1, 0.5]]);
    }
    fs::write(student.path().join("corrections.json"), stored.to_string()).unwrap();
}

#[test]
fn a_student_keeps_the_split_and_sees_no_copy_of_a_held_out_image() {
    let project = Project::new();
    let teacher = project.train(&format!("{CLASSES} --refit"));
    fs::copy(
        project.path(&teacher.images("validation")[0]),
        project.path("inbox/copy.ppm"),
    )
    .unwrap();
    let mut edited = fs::read(project.path(&teacher.images("test")[0])).unwrap();
    edited[100] ^= 1;
    fs::write(project.path("inbox/edited.ppm"), &edited).unwrap();
    fs::write(project.path("inbox/broken.ppm"), "P6").unwrap();
    fs::write(project.path("later.ppm"), edited).unwrap();
    fs::write(
        project.path("classes.csv"),
        read(project.path("classes.csv")) + "later.ppm,0\n",
    )
    .unwrap();

    let student = start(&project, &teacher, &["--seed=7"]).finish();
    student.assert_said(
        0,
        &[
            "20 unlabelled; left out are 3",
            "broken.ppm",
            "leaves out 1 labelled image",
            "teacher: tiny",
            "student: tiny",
        ],
    );
    for set in ["validation", "test"] {
        let [mut own, mut inherited] = [&student, &teacher].map(|run| run.images(set));
        own.sort();
        inherited.sort();
        assert_eq!(own, inherited);
    }
    let labelled = teacher.images("train").len();
    assert_eq!(student.images("train").len(), labelled + UNLABELLED);
    assert_lacks(
        &student.text("corrections.json"),
        &["copy", "edited", "later"],
    );
    assert_contains(
        &student.text("report.html"),
        &["Accuracy against latency", "1. teacher: tiny"],
    );
    assert_contains(&student.text("model-card.md"), &["distilled"]);
    assert_one_line(
        &student.ask("review", &[], 2)[1],
        "a student has its teacher's labels",
    );

    fs::remove_dir_all(project.path("inbox")).unwrap();
    assert_contains(
        &student.ask("evaluate", &["--part=train"], 0)[0],
        &[&format!("{labelled} evaluation images")],
    );
}

#[test]
fn the_refitted_head_does_not_teach_and_the_loss_is_that_of_the_soft_targets() {
    let project = Project::new();
    let [plain, refitted] =
        ["false", "true"].map(|refit| project.train(&format!("{CLASSES} --refit={refit}")));
    let [student, other] =
        [&plain, &refitted].map(|teacher| start(&project, teacher, &["--augment=none"]).finish());
    assert!(plain.weights() != refitted.weights());
    assert!(student.weights() == other.weights());
    let (target, predicted) = target_and_prediction(&project, &plain, &student);
    let place = usize::from(predicted["classes"][0] != "0");
    assert!((predicted["probabilities"][place].as_f64().unwrap() - target).abs() < 1e-4);

    // The cross-entropy with a uniform target is at least ln 2, whereas the classes themselves are easy.
    store_uniform_targets(&student);
    let uniform = project.start_again(&student, &["--patience=4"]).finish();
    assert!(student.column("train_loss")[3] < 0.6);
    assert!(
        uniform
            .column("train_loss")
            .iter()
            .all(|loss| *loss > 0.693)
    );

    let image = &plain.images("train")[0];
    let rows = [0, 1].map(|class| format!("\n{image},{class}"));
    let list = read(project.path("classes.csv"));
    let class = usize::from(list.contains(&rows[1]));
    fs::write(
        project.path("classes.csv"),
        list.replace(&rows[class], &rows[1 - class]),
    )
    .unwrap();
    project
        .start_again(&other, &[])
        .wait()
        .assert_said(3, &["than the soft targets were made for"]);
}

#[test]
fn kills_remote_workers_and_a_deleted_teacher_change_no_bit() {
    let project = Project::new();
    let teacher = project.train(CLASSES);
    let flags = words("--workers=2 --epochs=8 --mixup=0.2 --rejoin-timeout=170");
    let expected = start(&project, &teacher, &flags).finish();

    let mut killed = start(&project, &teacher, &flags);
    killed.until("an epoch", |run| run.epochs() > 0);
    killed.lose_worker(0);
    killed.until("further epochs", |run| run.epochs() > 3);
    let killed = killed.kill_all();
    let refused = killed.resume(&[&flag("teacher", expected.path())]).wait();
    refused.assert_said(2, &["cannot change the teacher"]);
    drop(teacher);

    let mut remote = project.start_again(&expected, PATIENT);
    let workers = [
        remote.join(&[
            "--data=coordinator",
            &flag("cache-dir", project.path("remote")),
        ]),
        remote.join_in(&project.0),
    ];
    assert!(remote.finish().weights() == expected.weights());
    assert_succeeded(workers);

    fs::rename(project.path("inbox"), project.path("moved")).unwrap();
    let resumed = refused
        .resume(&[&flag("unlabelled", project.path("moved"))])
        .finish();
    assert!(resumed.weights() == expected.weights());
}

/// Checks that a `student` of eight epochs has learnt from the figures that its `teacher` predicts under this `key`.
fn assert_taught(project: &Project, teacher: &Ended, student: &Ended, key: &str) {
    let (target, predicted) = target_and_prediction(project, teacher, student);
    let predicted = predicted[key][student.text("labels.txt").lines().next().unwrap()]
        .as_f64()
        .unwrap();
    assert!(
        (predicted - target).abs() < 1e-4 * (1.0 + target),
        "{predicted} {target}"
    );
    let losses = student.column("validation_loss");
    assert!(losses[7] < 0.45, "{losses:?}");
}

/// Checks that a linear probe of `model` fits the soft targets. Returns such a probe whose soft targets are constant.
fn assert_probe_fits(project: &Project, teacher: &Ended, model: &str) -> Ended {
    let weights = flag("pretrained", write_weights(project.0.path(), model));
    let mut probe = words("--recipe=probe --epochs=1 --lr=auto --refit --model");
    probe.extend([model, &weights]);
    let student = start(project, teacher, &probe).finish();
    assert_contains(&teacher.text("report.html"), &["ross-validated"]);
    assert_lacks(&student.text("report.html"), &["ross-validated"]);
    let [own, taught] = [&student, teacher].map(|run| run.column("validation_loss")[0]);
    assert!(own < taught + 0.1, "{own} {taught}");

    store_uniform_targets(&student);
    let constant = project.start_again(&student, &[]).finish();
    let loss = constant.column("validation_loss")[0];
    assert!(loss > 0.69 && own < 0.6, "{loss} {own}");
    constant
}

/// Cuts the stored soft targets of `student` down to a sample, as a teacher of many images would have stored them, and
/// checks that the other images of the `list` train on their labels. This adds a row to the list.
fn assert_labels_train_outside_the_sample(
    project: &Project,
    teacher: &Ended,
    student: &Ended,
    list: &str,
) {
    let mut stored = student.json("corrections.json");
    let taught = &mut stored["distillation"];
    let first = &teacher.images("train")[0];
    taught["labelled"] = json!({ first: taught["labelled"][first] });
    taught["unlabelled"] = json!([]);
    taught["left_out"] = json!([]);
    fs::write(student.path().join("corrections.json"), stored.to_string()).unwrap();
    let sampled = project.start_again(student, &["--epochs=8"]).finish();
    for set in ["train", "validation", "test"] {
        assert_eq!(sampled.images(set), teacher.images(set), "{set}");
    }
    let losses = sampled.column("validation_loss");
    assert!(losses[7] < 0.45, "{losses:?}");

    // An image that the teacher has not known could be a copy of a held-out one.
    let rows = read(project.path(list));
    let (_, label) = rows.lines().nth(1).unwrap().split_once(',').unwrap();
    fs::write(
        project.path(list),
        format!("{rows}inbox/{IMAGES}.ppm,{label}\n"),
    )
    .unwrap();
    let refused = project.start_again(student, &[]).wait();
    refused.assert_said(3, &["than the soft targets were made for"]);
}

#[test]
fn classes_are_taught_to_a_probe_that_refits_and_beside_a_sample_of_soft_targets() {
    let project = Project::new();
    let teacher = project.train(CLASSES);
    // With constant soft targets, the probe can learn only from the validation labels that --refit adds. The tiny model
    // has too few features for that.
    let constant = assert_probe_fits(&project, &teacher, "resnet18");
    assert!(constant.json("test.json")["test_accuracy"].as_f64() > Some(0.75));

    let student = start(&project, &teacher, &["--epochs=1"]).finish();
    assert_labels_train_outside_the_sample(&project, &teacher, &student, "classes.csv");
}

#[test]
fn labels_are_taught_to_a_probe_to_a_network_and_beside_a_sample_of_soft_targets() {
    let project = Project::new();
    let teacher = project.train("--task=multi-label --data=labels.csv");
    assert_probe_fits(&project, &teacher, "tiny");

    let student = start(&project, &teacher, &["--epochs=8"]).finish();
    assert_taught(&project, &teacher, &student, "probabilities");
    assert_labels_train_outside_the_sample(&project, &teacher, &student, "labels.csv");
}

#[test]
fn numbers_are_taught_to_a_probe_to_every_student_of_a_sweep_and_beside_a_sample_of_soft_targets() {
    let project = Project::new();
    let teacher = project.train("--task=regression --data=numbers.csv --label-column=mass,offset");
    assert_probe_fits(&project, &teacher, "tiny");

    let taught = flag("teacher", teacher.path());
    let flags = [
        &["sweep", "--vary=seed=1,2"],
        &words(STUDENT)[..],
        METRICS,
        &["--epochs=8", &taught],
    ];
    let sweep = Run::start_in(&project.0, &flags.concat()).finish();
    sweep.assert_said(0, &["Latency  Result", "on one thread of"]);
    assert_eq!(
        sweep.text("candidates/2/corrections.json"),
        sweep.text("corrections.json")
    );
    let trade_off = sweep.json("trade-off.json");
    assert_eq!(trade_off["models"].as_array().unwrap().len(), 3);
    assert_taught(&project, &teacher, &sweep, "values");
    assert_labels_train_outside_the_sample(&project, &teacher, &sweep, "numbers.csv");
}

#[test]
fn a_student_reads_the_bands_of_its_teacher() {
    let project = Project::new();
    let data = arrays();
    let further = project.path("arrays");
    fs::create_dir(&further).unwrap();
    for class in 0..2 {
        fs::rename(
            data.path().join(format!("train/{class}/0.npy")),
            further.join(format!("{class}.npy")),
        )
        .unwrap();
    }
    let teacher = Run::on_data(data.path(), &["--bands=all", "--limit-per-class=15"]);
    let student = start(&project, &teacher, &["--unlabelled=arrays", "--epochs=1"]).finish();
    assert_eq!(unlabelled(&student).len(), 2);
    let settings = teacher.text("config.toml");
    let range = settings
        .lines()
        .find(|line| line.starts_with("intensity-range"))
        .unwrap();
    assert_contains(&student.text("config.toml"), &["all:5", range]);
    start(&project, &teacher, &[]).wait().assert_said(
        3,
        &["20 of 20 sampled unlabelled images are unreadable or of another kind"],
    );
}

#[test]
fn a_student_trains_on_several_gpus() {
    let Some(gpu) = FakeGpu::new() else { return };
    let project = Project::new();
    let teacher = project.train(
        "--data=classes.csv --recipe=notebook --model=tiny --pretrained=none --epochs=1 --lr=1e-9 --limit-per-class=12",
    );
    let named = flag("teacher", teacher.path());
    for method in [
        "--epochs=2 --augment=none --lr=1e-4",
        "--epochs=1 --head=probe --lr=auto",
    ] {
        let own = [vec!["--workers=2"], words(method)].concat();
        let flags = [
            &words(STUDENT),
            METRICS,
            &own,
            &[named.as_str(), "--device=cuda"],
        ]
        .concat();
        let on_gpus = Run::start_with(&flags, |command| {
            gpu.prepare_to_compute(command.current_dir(&project.0), "0,1")
        })
        .finish();
        let on_cpus = start(&project, &teacher, &own).finish();
        on_cpus.assert_said(0, &["the teacher may have nothing to teach"]);
        let [found, expected] =
            [&on_gpus, &on_cpus].map(|run| run.column("train_loss").pop().unwrap());
        assert!(
            (found - expected).abs() < 1e-3,
            "{method}: {found} {expected}"
        );
    }
}

#[test]
fn what_cannot_work_is_refused_in_one_line_before_a_run_exists() {
    let project = Project::new();
    let teacher = project.train(CLASSES);
    fs::create_dir(project.path("empty")).unwrap();
    fs::write(
        project.path("other.csv"),
        "path,label\ninbox/80.ppm,a\ninbox/81.ppm,b\n",
    )
    .unwrap();
    for (flags, code, cause) in [
        ("--teacher=absent", 6, "absent is not a run directory"),
        ("--data=other.csv", 3, "or train a teacher on other.csv"),
        ("--task=regression", 2, "leave out --task regression"),
        ("--test-fraction=0.5", 2, "its teacher's labels and split"),
        ("--unlabelled=empty", 3, "holds no images"),
        ("--folds=3", 2, "cannot be cross-validated"),
        ("--head=probe", 2, "add --head random"),
        (
            "--max-model-size=0.1",
            2,
            "even in int8: raise --max-model-size",
        ),
        ("--max-model-size=1", 8, "onnxruntime"),
        ("--max-latency=1e-9", 2, "raise --max-latency"),
    ] {
        let mut command = coordinator();
        command
            .current_dir(&project.0)
            .env("FINETUNE_PYTHON", "/absent")
            .args(words(STUDENT));
        let said = printed(
            command
                .arg(flag("teacher", teacher.path()))
                .args(words(flags)),
            code,
        );
        assert_one_line(&said[1], cause);
        assert!(!project.path("runs").exists());
    }
}

#[test]
fn a_limit_trains_a_teacher_and_its_student_and_resumes_in_either() {
    let project = Project::new();
    let weights = flag("pretrained", write_weights(project.0.path(), "tiny"));
    // The teacher has no other backbone.
    write_weights(project.0.path(), "efficientnet_b0");
    let flags = [
        &words(STUDENT),
        METRICS,
        &words(CLASSES),
        &[
            weights.as_str(),
            "--epochs=8",
            "--effort=quick",
            // With these two, the teacher fine-tunes. Its random features would take all unlabelled images for unknown.
            "--timm-compatible",
            "--candidates=1",
            "--limit-per-class=12",
            "--max-latency=1e5",
        ],
    ]
    .concat();
    let mut run = Run::start_with(&flags, |command| {
        command
            .current_dir(&project.0)
            .env("HF_HUB_OFFLINE", "1")
            .env("FINETUNE_MAX_MODEL_SIZE", "3");
    });
    let teacher = format!("{}-teacher", run.path().display());
    run.until("the teacher's split", |_| {
        fs::exists(format!("{teacher}/split.json")).unwrap()
    });
    let refused = run.kill_all().resume(&["--epochs=3"]).wait();
    refused.assert_said(
        2,
        &["--epochs cannot change before the student has started"],
    );
    let mut run = refused.resume_with(&flags, |command| {
        command.current_dir(&project.0).env("HF_HUB_OFFLINE", "1");
    });
    run.until("an epoch of the student", |run| run.epochs() > 0);
    let student = run.kill_all().resume_in(&project.0, &flags).finish();
    student.assert_said(0, &["teacher: efficientnet_b0", "model.onnx, 2.8 MB"]);
    assert_lacks(
        &read(format!("{teacher}/config.toml")),
        &["max-model-size", "tiny"],
    );
    assert_eq!(unlabelled(&student).len(), UNLABELLED);

    let repeated = project.start_again(&student, &[]).finish();
    assert!(repeated.weights() == student.weights());
    fs::remove_file(repeated.path().join("model.onnx")).unwrap();
    assert!(
        repeated
            .resume(&[])
            .finish()
            .path()
            .join("model.onnx")
            .exists()
    );
}

/// Returns a project whose first class or label has a fifth of the images in `rare.csv`, and whose backbone is blind. A
/// model can then only learn the share of each class in its weighted targets.
fn blind_project() -> Project {
    let project = Project::new();
    let rows = (0..IMAGES).map(|image| {
        let is_rare = u8::from(image % 5 == 0);
        format!("{image}.ppm,{},{is_rare},{}\n", 1 - is_rare, 1 - is_rare)
    });
    let list = format!("path,label,few,many\n{}", rows.collect::<String>());
    fs::write(project.path("rare.csv"), list).unwrap();
    let mut weights = fs::read(project.path("weights.safetensors")).unwrap();
    let header = u64::from_le_bytes(weights[..8].try_into().unwrap());
    weights[8 + header as usize..].fill(0);
    fs::write(project.path("weights.safetensors"), weights).unwrap();
    project
}

/// The flags of a student that trains only its head, on whole epochs, until it has converged.
const BLIND_STUDENT: &str = "--pretrained=weights.safetensors --freeze=stem,layer1,layer2,layer3,layer4 --recipe=notebook \
    --head=random --batch-norm=frozen --optimizer=sgd --momentum=0 --lr=0.8 --lr-schedule=constant --global-batch=128 \
    --epochs=12 --early-stopping-start=12";

/// Returns the probability of the rare class or label before calibration, in per cent.
fn rare_share(run: &Ended, is_single_label: bool) -> f32 {
    let bias = run.tensor("fc.bias");
    let logit = bias[0] - if is_single_label { bias[1] } else { 0.0 };
    100.0 / (1.0 + (-logit).exp())
}

fn assert_balanced_once(task: &str, teacher_weights: &str, student: &str) {
    let project = blind_project();
    let columns = match task {
        "single-label" => "label",
        _ => "few,many",
    };
    let teacher = project.train(&format!(
        "--data=rare.csv --task={task} --label-column={columns} --class-weights={teacher_weights}"
    ));
    let common = STUDENT.replace("--unlabelled=inbox", "");
    let taught = flag("teacher", teacher.path());
    let flags = [
        &words(&common)[..],
        METRICS,
        &[taught.as_str()],
        &words(student),
    ]
    .concat();
    let student = Run::start_in(&project.0, &flags).finish();
    let share = rare_share(&student, task == "single-label");
    assert!((share - 50.0).abs() < 4.0, "{share}");
}

#[test]
fn a_student_of_a_balanced_teacher_balances_its_classes_once() {
    assert_balanced_once("single-label", "balanced", BLIND_STUDENT);
}

#[test]
fn a_student_of_a_balanced_teacher_balances_its_labels_once() {
    assert_balanced_once("multi-label", "balanced", BLIND_STUDENT);
}

#[test]
fn pseudo_labels_of_the_common_class_do_not_raise_the_weight_of_a_rare_one() {
    let student = format!("{BLIND_STUDENT} --class-weights=balanced --unlabelled=inbox");
    assert_balanced_once("single-label", "none", &student);
}

#[test]
fn a_linear_probe_of_a_balanced_teacher_balances_its_classes_once() {
    let probe =
        "--pretrained=weights.safetensors --recipe=probe --epochs=1 --lr=auto --unlabelled=inbox";
    assert_balanced_once("single-label", "balanced", probe);
}
