//! The forward pass through the frozen stages. Their output depends on the image alone, so the first rank that needs
//! it computes it and stores it in the [`FeatureCache`].

use protocol::Precision;
use tch::Tensor;
use worker_control::TrainError;

use super::feature_cache::FeatureCache;
use crate::model::no_grad;
use crate::trainer::failure::internal;
use crate::trainer::replica::Replica;

/// Returns the batch size in which to compute `count` of the images in `batch`. The fused kernels need no fixed size.
fn batch_size(replica: &Replica, batch: &Tensor, count: usize) -> usize {
    let fuses = replica.precision() == Precision::Fp32 && no_grad(|| replica.model.fuses(batch));
    if fuses {
        count.max(1)
    } else {
        replica.policy.padded_batch
    }
}

/// Returns whether the frozen stages compute each batch whole, instead of the missing images in batches of the
/// fixed size. A GPU without a cache does so: it promises no exact bits, so padding would only add work.
pub(crate) fn computes_whole_batches(cache: &FeatureCache, replica: &Replica) -> bool {
    replica.policy.has_own_memory && !cache.is_open()
}

/// Returns the channels_last output of the [frozen stages](Replica::frozen_stages) for `images`, from the
/// cache where possible. `samples` are the images' indices in the manifest.
pub(crate) fn outputs(
    cache: &mut FeatureCache,
    replica: &Replica,
    samples: &[u32],
    images: &Tensor,
) -> Result<Tensor, TrainError> {
    if replica.frozen_stages() == 0 {
        return Ok(images.shallow_clone());
    }
    if computes_whole_batches(cache, replica) {
        return no_grad(|| replica.forward_frozen(images));
    }
    let mut rows: Vec<_> = samples.iter().map(|sample| cache.get(*sample)).collect();
    let missing: Vec<usize> = (0..rows.len()).filter(|at| rows[*at].is_none()).collect();
    let size = batch_size(replica, images, missing.len());
    for piece in missing.chunks(size) {
        let batch = filled(images, piece, size);
        let computed = match &cache.stored {
            Some(stored) => stored.forward(&replica.model, &batch).map_err(internal)?,
            None => no_grad(|| replica.forward_frozen(&batch))?,
        };
        let computed = to_rows(&computed).narrow(0, 0, piece.len() as i64);
        let missing_samples: Vec<u32> = piece.iter().map(|at| samples[*at]).collect();
        cache.put(&missing_samples, &computed);
        for (at, row) in piece.iter().zip(computed.unbind(0)) {
            rows[*at] = Some(row);
        }
    }
    Ok(stacked(rows.into_iter().flatten()))
}

/// Returns the classifier's inputs for `images`, float32 `[B, features]`. As with [`outputs`], an image's
/// result on a CPU is bitwise identical in any batch.
pub(crate) fn features(
    cache: &mut FeatureCache,
    replica: &Replica,
    samples: &[u32],
    images: &Tensor,
) -> Result<Tensor, TrainError> {
    let inputs = outputs(cache, replica, samples, images)?;
    if computes_whole_batches(cache, replica) {
        return no_grad(|| replica.features(&inputs));
    }
    let size = batch_size(replica, &inputs, samples.len());
    let (all, mut features) = (Vec::from_iter(0..samples.len()), Vec::new());
    for piece in all.chunks(size) {
        let computed = no_grad(|| replica.features(&filled(&inputs, piece, size)))?;
        features.push(computed.narrow(0, 0, piece.len() as i64));
    }
    Ok(Tensor::cat(&features, 0))
}

/// Returns the images of `batch` at the ascending `indices`, padded to `size` by repeating them.
fn filled(batch: &Tensor, indices: &[usize], size: usize) -> Tensor {
    if [indices.len(), size] == [batch.size()[0] as usize; 2] && to_rows(batch).is_contiguous() {
        return batch.shallow_clone();
    }
    let (rows, indices) = (to_rows(batch), indices.iter().cycle().take(size));
    stacked(indices.map(|index| rows.get(*index as i64)))
}

/// Permutes `[B, C, H, W]` to `[B, H, W, C]`, the memory order of channels_last. The stages of an exported model
/// may have outputs with other numbers of dimensions, which stay as they are.
fn to_rows(batch: &Tensor) -> Tensor {
    match batch.dim() {
        4 => batch.permute([0, 2, 3, 1]),
        _ => batch.shallow_clone(),
    }
}

fn stacked(rows: impl Iterator<Item = Tensor>) -> Tensor {
    let batch = Tensor::stack(&rows.collect::<Vec<_>>(), 0);
    match batch.dim() {
        4 => batch.permute([0, 3, 1, 2]),
        _ => batch,
    }
}

#[cfg(test)]
mod tests {
    use models::Model;
    use settings::training::Convolution;
    use tch::Device;
    use tch::kind::FLOAT_CPU;

    use super::*;
    use crate::model::Statistics;
    use crate::trainer::all_reduce::reduction::tests::settings;

    fn frozen(model: Model, groups: usize) -> Replica {
        let mut settings = settings();
        (
            settings.training.model,
            settings.transform.preprocessing.image_size,
        ) = (model, 42.into());
        settings.training.freeze = model.groups()[..groups].to_vec();
        settings.training.freeze_batch_norm = true;
        Replica::new(&settings, 3, Device::Cpu)
    }

    fn cache() -> FeatureCache {
        let records = worker_data::Records::new(tempfile::tempfile().unwrap(), "run");
        FeatureCache::open(None, records)
    }

    fn images(count: i64) -> Tensor {
        Tensor::randn([count, 40, 40, 3], FLOAT_CPU).permute([0, 3, 1, 2])
    }

    #[test]
    fn at_each_cut_the_two_parts_are_the_whole_network() {
        let images = images(3);
        let whole = frozen(Model::TINY, 0)
            .logits(&images, Statistics::Running, None)
            .unwrap();
        for replica in (1..=5).map(|groups| frozen(Model::TINY, groups)) {
            let inputs =
                outputs(&mut FeatureCache::default(), &replica, &[0, 1, 2], &images).unwrap();
            let logits = replica.logits(&inputs, Statistics::Running, None).unwrap();
            assert!(logits.allclose(&whole, 1e-4, 1e-5, false));
        }
    }

    #[test]
    fn an_output_is_computed_once_and_has_the_same_bits_beside_any_others() {
        for precision in [Precision::Fp32, Precision::Bf16] {
            let (mut replica, images) = (frozen(Model::RESNET18, 3), images(6));
            replica.compute_in(precision);
            let all = [0, 1, 2, 3, 4, 5];
            let expected = outputs(&mut FeatureCache::default(), &replica, &all, &images).unwrap();
            let mut cache = cache();
            let mut cached =
                |samples, images: &Tensor| outputs(&mut cache, &replica, samples, images);
            let _ = cached(&all[2..3], &images.narrow(0, 2, 1)).unwrap();
            assert!(cached(&all, &images).unwrap().equal(&expected));
            assert!(cached(&all, &images.zeros_like()).unwrap().equal(&expected));
        }
    }

    #[test]
    fn in_every_family_an_image_has_the_same_features_cached_or_not_and_in_any_batch() {
        for name in [
            "convnext_tiny",
            "mobilenetv3_large_100",
            "vit_small_patch14_dinov2",
        ] {
            let model = Model::named(name).unwrap();
            let replica = frozen(model, model.fine_tuning().frozen_stages);
            // A layer scale near 0 would hide its block.
            for (name, mut scale) in replica.model.state() {
                if name.ends_with("gamma") {
                    let _ = scale.fill_(1.0);
                }
            }
            let images = Tensor::randn([5, 42, 42, 3], FLOAT_CPU).permute([0, 3, 1, 2]);
            let mut cache = cache();
            let all = features(&mut cache, &replica, &[0, 1, 2, 3, 4], &images).unwrap();
            let cached = features(&mut cache, &replica, &[3], &images.narrow(0, 0, 1)).unwrap();
            cache.close();
            let alone = features(&mut cache, &replica, &[3], &images.narrow(0, 3, 1)).unwrap();
            assert!(all.narrow(0, 3, 1).equal(&cached), "{name}");
            assert!(cached.equal(&alone), "{name}");
            let whole =
                no_grad(|| replica.model.features(0, &images, Statistics::Running)).unwrap();
            let error = ((&all - &whole).norm() / whole.norm()).double_value(&[]);
            assert!(error < 1e-4, "{name}: {error}");
        }
    }

    /// A trial of a multilayer head leaves these features in the cache of the linear probe.
    #[test]
    fn the_last_layer_of_a_multilayer_head_has_the_bits_of_a_probes_cached_features() {
        let images = Tensor::randn([3, 42, 42, 3], FLOAT_CPU).permute([0, 3, 1, 2]);
        for model in [
            &Model::BACKBONES[..Model::SMALL_BACKBONES],
            &[Model::RESNET18],
        ]
        .concat()
        {
            let mut settings = settings();
            settings.transform.preprocessing.image_size = 42.into();
            settings.training.model = model;
            settings.training.convolution = Convolution::Fused;
            let mut probe = Replica::new(&settings, 3, Device::Cpu);
            settings.training.head = settings::training::Head::Multilayer;
            let mut multilayer = Replica::new(&settings, 3, Device::Cpu);
            no_grad(|| {
                for ((name, mut own), (_, mut other)) in probe
                    .model
                    .state()
                    .into_iter()
                    .zip(multilayer.model.state())
                {
                    if name.ends_with("gamma") {
                        let _ = own.fill_(1.0);
                    }
                    if own.size() == other.size() {
                        other.copy_(&own);
                    }
                }
            });
            probe.freeze_backbone();
            multilayer.freeze_backbone();
            let none = &mut FeatureCache::default();
            let expected = outputs(none, &probe, &[0, 1, 2], &images).unwrap();
            let all = features(none, &multilayer, &[0, 1, 2], &images).unwrap();
            let found = multilayer.model.last_layer(&all);
            assert!(found.equal(&expected.flatten(1, -1)), "{}", model.name());
            assert_eq!(probe.cache_key().unwrap(), multilayer.cache_key().unwrap());
        }
    }

    #[test]
    #[cfg_attr(not(target_arch = "x86_64"), ignore = "the fused pass needs AVX2")]
    fn the_fused_pass_follows_every_change_of_weights_and_statistics() {
        let (replica, images) = (frozen(Model::RESNET18, 0), images(3));
        let (fused, mut last) = (&replica.model, Tensor::from(0_f32));
        let mut check = |change: &str| {
            let mut direct = fused.new_like().with_convolution(Convolution::Direct);
            direct.load(fused.state()).unwrap();
            let [found, expected] =
                [fused, &direct].map(|model| no_grad(|| model.evaluate(0, &images)).unwrap());
            assert!(found.allclose(&expected, 1e-4, 1e-4, false), "{change}");
            assert!(
                !found.equal(&expected),
                "the two algorithms round differently"
            );
            assert!(
                !found.allclose(&last, 1e-3, 1e-3, false),
                "{change} changed nothing"
            );
            last = found;
        };
        check("the start");
        for (name, mut tensor) in fused.state() {
            if ["conv1.weight", "layer4.1.bn2.bias"].contains(&name.as_str()) {
                tensor += 0.1;
                check(&name);
            }
        }
        let _ = fused.forward(&images, Statistics::Batch).unwrap();
        check("a training pass");
    }

    #[test]
    fn outputs_outlast_a_change_behind_the_cut_and_none_before_it() {
        for (changed, outlasts) in [
            ("layer3.0.conv1.weight", true),
            ("layer2.0.conv1.weight", false),
            ("bn1.running_mean", false),
        ] {
            let (replica, mut cache) = (frozen(Model::TINY, 3), cache());
            cache.select(replica.cache_key().unwrap());
            let _ = outputs(&mut cache, &replica, &[0], &images(1)).unwrap();
            let mut state = replica.model.state().into_iter();
            let (_, mut tensor) = state.find(|(name, _)| name == changed).unwrap();
            tensor += 0.1;
            cache.select(replica.cache_key().unwrap());
            let _ = outputs(&mut cache, &replica, &[1], &images(1)).unwrap();
            assert_eq!(cache.get(0).is_some(), outlasts, "{changed}");
        }
    }
}
