use super::*;

fn file(model: Model, classes: usize) -> Shapes {
    let tensors = model.architecture(518).tensors(classes).into_iter();
    tensors.map(|tensor| (tensor.name, tensor.shape)).collect()
}

fn prefixed(prefix: &str, shapes: Shapes) -> Shapes {
    let entry = |(name, shape)| (format!("{prefix}{name}"), shape);
    shapes.into_iter().map(entry).collect()
}

#[test]
fn a_classifier_is_loaded_only_for_the_same_number_of_classes() {
    for &model in Model::ALL {
        let shapes = file(model, 5);
        let same = plan_load(model, Some(5), &shapes).unwrap();
        assert!(same.loads_classifier && same.notes.is_empty(), "{model:?}");
        assert_eq!(same.names.len(), shapes.len());
        let other = plan_load(model, Some(4), &shapes).unwrap();
        assert!(!other.loads_classifier);
        assert_eq!(other.names.len(), shapes.len() - 2, "{model:?}");
        let note = "the head is for 5 classes: a new one is trained";
        assert_eq!(other.notes, [note]);
    }
}

#[test]
fn the_prefix_of_a_wrapper_is_removed_and_other_modules_are_skipped() {
    for &model in Model::ALL {
        let mut shapes = prefixed("_orig_mod.module.", file(model, 5));
        shapes.insert("loss.weight".to_owned(), vec![5]);
        let plan = plan_load(model, Some(5), &shapes).unwrap();
        assert!(plan.names.values().eq(file(model, 5).keys()), "{model:?}");
        let note = "removed the prefix `_orig_mod.module.` from the tensor names, and skipped 1 without it, \
                    such as `loss.weight`";
        assert_eq!(plan.notes, [note]);
    }
}

#[test]
fn a_custom_head_is_skipped_and_batch_counters_may_be_missing() {
    let mut shapes = file(Model::TINY, 5);
    shapes.retain(|name, _| !name.starts_with("fc.") && !name.ends_with("num_batches_tracked"));
    let backbone = shapes.len();
    for head in ["fc.1.weight", "head.weight"] {
        let mut shapes = shapes.clone();
        shapes.insert(head.to_owned(), vec![5, 128]);
        let plan = plan_load(Model::TINY, Some(5), &shapes).unwrap();
        assert_eq!((plan.names.len(), plan.loads_classifier), (backbone, false));
    }
}

#[test]
fn a_second_network_in_the_file_is_an_error() {
    let mut shapes = prefixed("student.", file(Model::TINY, 5));
    shapes.extend(prefixed("teacher.", file(Model::TINY, 5)));
    let error = plan_load(Model::TINY, None, &shapes).unwrap_err();
    assert!(error.contains("unexpected: teacher.bn1.bias"), "{error}");
}

#[test]
fn weights_of_another_model_name_that_model() {
    for &other in &Model::ALL[1..] {
        let error = plan_load(Model::RESNET18, None, &file(other, 5)).unwrap_err();
        let advice = format!("{}: pass --model {}", other.title(), other.name());
        assert!(error.ends_with(&advice), "{error}");
    }
}

#[test]
fn every_kind_of_difference_is_listed_and_long_lists_are_counted() {
    let mut shapes = file(Model::TINY, 5);
    shapes.remove("bn1.bias");
    shapes.insert("conv1.weight".to_owned(), vec![16, 1, 7, 7]);
    shapes.extend((0..20).map(|number| (format!("x{number:02}"), vec![1])));
    assert_eq!(
        plan_load(Model::TINY, Some(5), &shapes).unwrap_err(),
        "entries of another network; missing: bn1.bias [16]; unexpected: x00 [1], x01 [1], x02 [1] and 17 more; \
         of another shape: conv1.weight [16, 1, 7, 7] instead of [16, 3, 7, 7]; \
         --pretrained needs the tensor names and shapes of timm's tiny"
    );
}
