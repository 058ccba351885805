//! Hands the layers of a ResNet to the fused GPU kernels.

use cuda_kernels::{Part, Unit};
use kernels::Error;
use models::Layer;
use models::layer::ConvBn;
use protocol::Grouping;
use tch::Tensor;

use super::norm::{MOMENTUM, Statistics};
use super::pass::Forward;

impl<'a> Forward<'a> {
    /// Applies `layers`, if the fused GPU kernels are selected and support all of them. They lack synchronized BatchNorm
    /// and stochastic depth.
    pub(super) fn resnet_on_gpu<'l>(
        self,
        layers: impl Iterator<Item = &'l Layer>,
        x: &Tensor,
    ) -> Result<Option<Tensor>, Error> {
        if !self.kernels.fuse_on_gpu() || self.masks.is_some() || x.numel() == 0 {
            return Ok(None);
        }
        let parts: Option<Vec<_>> = layers.map(|layer| self.part(layer, x)).collect();
        let kind = kernels::autocast_kind(x.device()).unwrap_or(x.kind());
        let (Some(parts @ [_, ..]), Some(statistics)) = (parts.as_deref(), self.of_groups(x))
        else {
            return Ok(None);
        };
        let kernels = self.kernels.of_gpu(kind);
        (kernels.map(|kernels| kernels.resnet(parts, x, statistics))).transpose()
    }

    fn part(self, layer: &Layer, x: &Tensor) -> Option<Part<'a>> {
        let unit = |layer: &ConvBn| Unit {
            weight: self.get(&layer.conv.name, "weight"),
            stride: layer.conv.stride as i64,
            padding: layer.conv.padding as i64,
            norm: self.norm(layer),
        };
        match layer {
            Layer::ConvBn(stem) if stem.max_pool && !x.requires_grad() => {
                Some(Part::Stem(unit(stem)))
            }
            Layer::ResNetBlock(block) => Some(Part::Block {
                body: block.body.iter().map(unit).collect(),
                last: unit(&block.last),
                shortcut: block.shortcut.as_ref().map(unit),
            }),
            _ => None,
        }
    }

    fn of_groups(self, x: &Tensor) -> Option<cuda_kernels::Statistics> {
        let images = x.size()[0] as usize;
        let (size, momentum) = match self.statistics {
            Statistics::Running => return Some(cuda_kernels::Statistics::Running),
            Statistics::AllRanks(_) => return None,
            Statistics::Batch => (images, MOMENTUM),
            Statistics::Ghost { before } | Statistics::Precise { before } => {
                let groups = Grouping::GHOST.count(images);
                (
                    Grouping::GHOST.size(),
                    groups as f64 / (before + groups) as f64,
                )
            }
        };
        Some(cuda_kernels::Statistics::Groups { size, momentum })
    }
}
