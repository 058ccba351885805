//! Divides a data set into training, validation and test sets, for every kind of run.
//!
//! The sets come from the data, from earlier runs, or from a draw. Wherever they come from, a held-out image that could
//! not be scored fairly then leaves its set.

use std::collections::{BTreeMap, BTreeSet};

use super::inherited::EarlierSets;
use super::related::{RelatedImages, are_mostly_duplicates, leak, shared};
use crate::RunSpec;
use crate::event::{Checksum, DataError, DataFile, LeakCause, Part, SplitNote, Untrained};
use crate::split::{Division, DivisionSetting, Duplicates, Labelled, Method, Pair, Set, Split};

/// A run's split, and the classes that it leaves without training images.
#[derive(Debug)]
pub struct Sets {
    pub split: Split,
    /// The pairs of duplicates that belong to one unit.
    pub duplicates: Vec<Pair>,
    /// The classes whose images are all in the validation or test set.
    pub untrained: Vec<Untrained>,
    /// How the split treats groups and duplicates.
    pub notes: Vec<SplitNote>,
}

/// A data set's file list, with its classes and the files that cannot be decoded.
#[derive(Debug, Clone, Copy)]
pub struct Files<'a> {
    /// All files, indexed by sample.
    pub all: &'a [DataFile],
    /// The checksums that are known, indexed by sample. It may be too short.
    pub checksums: &'a [Option<Checksum>],
    /// The class names, indexed by label. Empty for an objective without classes, whose strata need not all train.
    pub classes: &'a [String],
    /// The samples that cannot be decoded, each with the decoder's error message.
    pub bad: &'a BTreeMap<u32, String>,
}

/// A split, and what there is to say about it.
type Noted = (Split, Vec<SplitNote>);

impl Files<'_> {
    /// Returns the sets of a run, given the duplicates that a search has `found`, if there was one.
    ///
    /// A run that streams trains before it has read its files, so their contents must not change its training set. They
    /// do only if hardly any image could be scored otherwise.
    pub fn divide(&self, spec: &RunSpec, found: Option<&Duplicates>) -> Result<Sets, DataError> {
        self.check_settings(spec)?;
        let related = RelatedImages::new(self.all, found);
        let (streams, none) = (self.all.len() >= spec.streams_from, BTreeMap::new());
        let bad = if streams { &none } else { self.bad };
        let files = Files { bad, ..*self };
        let unread = RelatedImages::new(self.all, None);
        let checksums = &[];
        let blind = (Files { checksums, ..files }, &unread);
        let is_blind = streams && !are_mostly_duplicates(self.all.len(), &related.pairs);
        let is_given = self.count(Part::Validation) > 0;
        let attempt =
            |(files, known): (Files<'_>, &RelatedImages), is_given| -> Result<_, DataError> {
                Ok(self.seal(spec, &related, files.assign(spec, known, is_given)?))
            };
        let usual = if is_blind { blind } else { (files, &related) };
        let (mut split, mut notes) = attempt(usual, is_given)?;
        let others = [
            is_given.then_some(usual),
            is_blind.then_some((files, &related)),
        ];
        if notes.iter().any(SplitNote::spoils_validation) {
            for knowledge in others.into_iter().flatten() {
                let (drawn, said) = attempt(knowledge, false)?;
                if !said.iter().any(SplitNote::spoils_validation) {
                    (split, notes) = (drawn, [vec![SplitNote::ValidationRedrawn], said].concat());
                    break;
                }
            }
        }
        let trained: Vec<Labelled> = split.train.iter().map(|at| self.labelled(*at)).collect();
        Ok(Sets {
            untrained: files.lacking(&trained),
            duplicates: related.pairs,
            split,
            notes,
        })
    }

    /// Like [`Self::divide`], for a run that must keep the training set of its `split`.
    pub(super) fn narrow(&self, spec: &RunSpec, found: &Duplicates, split: Split) -> Sets {
        let related = RelatedImages::new(self.all, Some(found));
        let (split, mut notes) = self.seal(spec, &related, (split, Vec::new()));
        for note in &mut notes {
            if let SplitNote::Leaks(_, cause @ LeakCause::Inseparable) = note {
                *cause = LeakCause::Late;
            }
        }
        Sets {
            untrained: Vec::new(),
            duplicates: related.pairs,
            split,
            notes,
        }
    }

    /// Puts the decodable images into sets. Unless the validation set `is_given`, it is drawn, also from the data's own
    /// validation images.
    fn assign(
        &self,
        spec: &RunSpec,
        related: &RelatedImages,
        is_given: bool,
    ) -> Result<Noted, DataError> {
        let lacking = self.lacking(&self.good(|part| matches!(part, Part::Any | Part::Train)));
        if !lacking.is_empty() {
            return Err(DataError::Untrainable { classes: lacking });
        }
        let of_part = |wanted: Part, part| {
            let set = Vec::from_iter(self.good(|part| part == wanted).iter().map(|(at, _)| *at));
            match set.is_empty() && self.count(wanted) > 0 {
                true => Err(DataError::EmptyPart { part }),
                false => Ok(set),
            }
        };
        let validation = of_part(Part::Validation, "validation")?;
        let test = of_part(Part::Test, "test")?;
        let mut pool = self.good(|part| part != Part::Test);
        let (mut split, notes) = if is_given {
            pool.retain(|(at, _)| validation.binary_search(at).is_err());
            let split = Split {
                train: pool.iter().map(|(at, _)| *at).collect(),
                validation,
                test: Vec::new(),
            };
            (split, Vec::new())
        } else {
            let of_test = shared(&mut related.units(), &validation, &test);
            pool.retain(|(at, _)| of_test.binary_search_by_key(at, |(at, _)| *at).is_err());
            self.inherit_or_draw(spec, related, &pool, !test.is_empty())?
        };
        split.test.extend(test);
        related.withhold_unlabelled(&mut split, spec.unlabelled);
        Ok((split, notes))
    }

    /// Splits `samples`, of which those that an earlier run has used keep their sets if they can.
    fn inherit_or_draw(
        &self,
        spec: &RunSpec,
        related: &RelatedImages,
        samples: &[Labelled],
        has_test: bool,
    ) -> Result<Noted, DataError> {
        let earlier = EarlierSets::new(self.all, self.checksums, &spec.inherited);
        let test = if has_test { 0.0 } else { spec.division.test };
        let division = Division {
            test,
            ..spec.division
        };
        // The earlier test set gives way to one that the data defines, and to `--test-fraction 0`.
        let is_asked = spec.division_asked.contains(&DivisionSetting::TestFraction);
        let keeps_test = !has_test && (test > 0.0 || !is_asked);
        // Without a fraction of its own, new images join the earlier test set in its proportion, so a new class is tested too.
        let share = earlier.test_share(samples);
        let is_inherited = keeps_test && test == 0.0 && share + division.validation < 1.0;
        let of_new = Division {
            test: if is_inherited { share } else { test },
            ..division
        };
        let draw_new = |new: &[Labelled]| {
            let draw = |division| related.draw(new, division, spec.seed).ok();
            draw(of_new).or_else(|| draw(division))
        };
        let kept = earlier.split(samples, keeps_test, || related.units(), draw_new);
        if let Some((split, note)) = kept {
            if division.is_filled_by(&split) {
                return Ok((split, vec![note]));
            }
            let split = earlier.redivide_held_out(split, division, related.units());
            if division.is_filled_by(&split) {
                return Ok((split, vec![SplitNote::HeldOutRedivided]));
            }
        }
        let apart = Vec::from_iter(0..self.all.len() as u32);
        let plain = division.draw(samples, &apart, spec.seed);
        let plain = plain.ok_or_else(|| DataError::TooFewImages {
            usable: samples.len(),
            required: division.required(self.classes.len()),
        })?;
        let split = related.draw(samples, division, spec.seed)?;
        let notes = related.together().chain(self.unvalidated(&plain, &split));
        let notes = notes.filter(|_| division.method == Method::Stratified);
        let notes = notes.collect();
        Ok((split, notes))
    }

    /// Takes those images out of the held-out sets whose unit trains, or has trained the initial weights, and those out of
    /// the validation set whose unit is tested. The last validation images stay, with a warning.
    fn seal(&self, spec: &RunSpec, related: &RelatedImages, noted: Noted) -> Noted {
        let earlier = EarlierSets::new(self.all, self.checksums, &spec.inherited);
        let ((mut split, mut notes), mut units) = (noted, related.units());
        let is_drawn = |at: &u32| self.all[*at as usize].part != Part::Validation;
        let is_random =
            spec.division.method == Method::Random && split.validation.iter().any(is_drawn);
        let has_test = !split.test.is_empty();
        for (set, other) in [
            (Set::Test, Set::Train),
            (Set::Validation, Set::Train),
            (Set::Validation, Set::Test),
        ] {
            let mut others = split.set(other).to_vec();
            if set == Set::Test {
                // Another recipe may train on the images that this one has drawn to validate on.
                others.splice(..0, split.validation.iter().copied().filter(is_drawn));
            }
            let pairs = shared(&mut units, split.set(set), &others);
            let Some(leak) = leak(self.all, &pairs) else {
                continue;
            };
            if set == Set::Validation && is_random {
                notes.extend(
                    (other == Set::Train).then_some(SplitNote::Leaks(leak, LeakCause::Random)),
                );
            } else if set == Set::Validation && pairs.len() == split.validation.len() {
                notes.retain(|note| !matches!(note, SplitNote::Together { .. }));
                notes.push(SplitNote::Leaks(leak, LeakCause::Inseparable));
                break;
            } else {
                split.remove(set, pairs.iter().map(|(at, _)| *at));
                notes.push(SplitNote::LeftOut { set, other, leak });
            }
        }
        for set in [Set::Test, Set::Validation] {
            let trained = earlier.trained(split.set(set), &mut units);
            let images = trained.len();
            if set == Set::Validation && images == split.validation.len() {
                notes.push(SplitNote::TrainedBefore { images });
            } else if images > 0 {
                split.remove(set, trained);
                notes.push(SplitNote::LeftOutAsTrained { set, images });
            }
        }
        notes.extend((has_test && split.test.is_empty()).then_some(SplitNote::TestLeftOut));
        notes.extend(related.chains().filter(|_| !is_random));
        (split, notes)
    }

    /// Names the classes that have validation images in the `plain` split, but none in the `grouped` one.
    fn unvalidated(&self, plain: &Split, grouped: &Split) -> Option<SplitNote> {
        let labels = |set: &[u32]| BTreeSet::from_iter(set.iter().map(|at| self.labelled(*at).1));
        let (plain, grouped) = (labels(&plain.validation), labels(&grouped.validation));
        let name = |label: &u32| self.classes.get(*label as usize).cloned();
        let classes: Vec<String> = plain.difference(&grouped).filter_map(name).collect();
        (!classes.is_empty()).then_some(SplitNote::Unvalidated { classes })
    }

    /// Names the classes that have samples in `train`, but none that can be decoded.
    pub(super) fn undecodable(&self, train: &[u32]) -> Option<SplitNote> {
        let mut decodes = BTreeMap::new();
        for (sample, label) in train.iter().map(|at| self.labelled(*at)) {
            *decodes.entry(label).or_insert(false) |= !self.bad.contains_key(&sample);
        }
        decodes.retain(|_, decodes| !*decodes);
        let name = |label: u32| self.classes.get(label as usize).cloned();
        let classes: Vec<String> = decodes.into_keys().filter_map(name).collect();
        (!classes.is_empty()).then_some(SplitNote::Undecodable { classes })
    }

    /// Rejects explicit split settings that conflict with a split that the data set already defines.
    fn check_settings(&self, spec: &RunSpec) -> Result<(), DataError> {
        let (validation, test) = (self.count(Part::Validation), self.count(Part::Test));
        for &setting in &spec.division_asked {
            if validation > 0 || test > 0 && setting == DivisionSetting::TestFraction {
                return Err(DataError::AlreadyDivided {
                    setting,
                    validation,
                    test,
                });
            }
        }
        Ok(())
    }

    fn count(&self, part: Part) -> usize {
        self.all.iter().filter(|file| file.part == part).count()
    }

    fn labelled(&self, sample: u32) -> Labelled {
        let file = self.all.get(sample as usize);
        (sample, file.map_or(0, |file| file.label))
    }

    /// Returns the decodable samples, with their labels, whose part satisfies `wanted`.
    fn good(&self, wanted: impl Fn(Part) -> bool) -> Vec<Labelled> {
        let files = (0..).zip(self.all);
        files
            .filter(|(sample, file)| wanted(file.part) && !self.bad.contains_key(sample))
            .map(|(sample, file)| (sample, file.label))
            .collect()
    }

    /// Returns the classes that do not occur in `samples`.
    fn lacking(&self, samples: &[Labelled]) -> Vec<Untrained> {
        let mut there = vec![false; self.classes.len()];
        for (_, label) in samples {
            if let Some(there) = there.get_mut(*label as usize) {
                *there = true;
            }
        }
        let bad = || self.bad.keys().map(|sample| self.labelled(*sample).1);
        let untrained = |(label, class): (u32, &String)| Untrained {
            class: class.clone(),
            bad: bad().filter(|bad_label| *bad_label == label).count(),
        };
        let classes = (0..).zip(self.classes);
        let lacking = classes.filter(|(label, _)| !there[*label as usize]);
        lacking.map(untrained).collect()
    }
}

#[cfg(test)]
mod properties;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::spec;
    use crate::fixtures::{data_file, insects};

    /// Builds a file list from (part, label, count) triples, in the given order.
    fn files(counts: &[(Part, u32, usize)]) -> Vec<DataFile> {
        let each = counts.iter().flat_map(|(part, label, count)| {
            (0..*count).map(move |number| DataFile {
                part: *part,
                ..data_file(format!("{part:?}/{label}/{number}.jpg"), *label, None)
            })
        });
        each.collect()
    }

    fn divide(
        all: &[DataFile],
        bad: &[u32],
        change: impl FnOnce(&mut RunSpec),
    ) -> Result<Sets, DataError> {
        let mut spec = spec(1, 0);
        change(&mut spec);
        let bad = bad.iter().map(|at| (*at, "is empty".to_owned())).collect();
        let mut files = insects(all);
        files.bad = &bad;
        files.divide(&spec, None)
    }

    const DIVIDED: [(Part, u32, usize); 5] = [
        (Part::Train, 0, 3),
        (Part::Train, 1, 2),
        (Part::Validation, 0, 1),
        (Part::Validation, 1, 1),
        (Part::Test, 0, 2),
    ];

    #[test]
    fn a_class_is_undecodable_if_all_its_training_images_are() {
        let files = Files {
            all: &files(&[(Part::Any, 0, 3), (Part::Any, 1, 3)]),
            checksums: &[],
            classes: &["ant".to_owned(), "bee".to_owned()],
            bad: &[0, 1, 3].map(|at| (at, "is empty".to_owned())).into(),
        };
        let classes = vec!["ant".to_owned()];
        let note = SplitNote::Undecodable { classes };
        assert_eq!(files.undecodable(&[0, 1, 3, 4]), Some(note));
        assert_eq!(files.undecodable(&[0, 2, 4, 3]), None);
        assert_eq!(files.undecodable(&[4, 5]), None);
    }

    #[test]
    fn an_unlabelled_duplicate_of_a_held_out_image_does_not_train() {
        let all = files(&[&DIVIDED[..], &[(Part::Train, 0, 2)]].concat());
        let found = Duplicates {
            copies: vec![(0, 5), (7, 9), (1, 10)],
            ..Duplicates::default()
        };
        let spec = RunSpec {
            unlabelled: 2,
            ..spec(1, 0)
        };
        let sets = insects(&all).divide(&spec, Some(&found)).unwrap();
        assert_eq!(sets.split.train, [0, 1, 2, 3, 4, 10]);
    }

    #[test]
    fn data_that_is_divided_stays_as_it_is() {
        let split = divide(&files(&DIVIDED), &[1], |_| {}).unwrap().split;
        let expected = Split {
            train: vec![0, 2, 3, 4],
            validation: vec![5, 6],
            test: vec![7, 8],
        };
        assert_eq!(split, expected);
        // Without a validation set, one is drawn from the training set, and the test set is unchanged.
        let tested = [(Part::Train, 0, 4), (Part::Train, 1, 4), (Part::Test, 1, 2)];
        let split = divide(&files(&tested), &[], |_| {}).unwrap().split;
        assert_eq!(split.test, [8, 9]);
        assert_eq!((split.train.len(), split.validation.len()), (6, 2));
    }

    #[test]
    fn settings_that_divide_contradict_data_that_is_divided() {
        use DivisionSetting::{Split, TestFraction, ValidationFraction};
        let tested = [(Part::Train, 0, 4), (Part::Train, 1, 4), (Part::Test, 1, 2)];
        for (all, setting, refused) in [
            (&DIVIDED[..], ValidationFraction, true),
            (&DIVIDED[..], Split, true),
            (&DIVIDED[..], TestFraction, true),
            (&tested, ValidationFraction, false),
            (&tested, TestFraction, true),
            (&[(Part::Any, 0, 9), (Part::Any, 1, 9)], Split, false),
        ] {
            let ask = |spec: &mut RunSpec| spec.division_asked = vec![setting];
            let flag = format!("--{}", setting.name());
            let result = divide(&files(all), &[], ask);
            let names_flag = result.is_err_and(|error| error.to_string().contains(&flag));
            assert_eq!(names_flag, refused, "{flag}");
        }
    }

    #[test]
    fn a_class_with_nothing_to_train_on_is_refused_by_name() {
        let all = files(&[(Part::Any, 0, 4), (Part::Any, 1, 2)]);
        let refused = divide(&all, &[4, 5], |_| {}).unwrap_err().to_string();
        assert!(
            refused.starts_with("1 class has no image to train on: bee (2 cannot be decoded);"),
            "{refused}"
        );
        let validated = files(&[
            (Part::Train, 0, 2),
            (Part::Validation, 0, 1),
            (Part::Validation, 1, 1),
        ]);
        let refused = divide(&validated, &[], |_| {}).unwrap_err().to_string();
        assert!(refused.contains("train on: bee;"), "{refused}");
        let unread = divide(&files(&DIVIDED), &[5, 6], |_| {}).unwrap_err();
        assert!(unread.to_string().contains("validation"), "{unread}");
    }

    #[test]
    fn a_class_that_a_random_split_leaves_nothing_of_is_reported() {
        let all = files(&[(Part::Any, 0, 9), (Part::Any, 1, 1)]);
        let took_all = (0..99).find_map(|seed| {
            let sets = divide(&all, &[], |spec| {
                spec.division.method = Method::Random;
                spec.seed = seed;
            });
            let sets = sets.unwrap();
            (!sets.split.train.contains(&9)).then_some(sets.untrained)
        });
        let bee = Untrained {
            class: "bee".to_owned(),
            bad: 0,
        };
        assert_eq!(took_all, Some(vec![bee]));
        for seed in 0..99 {
            let sets = divide(&all, &[], |spec| spec.seed = seed).unwrap();
            assert!(sets.split.train.contains(&9) && sets.untrained.is_empty());
        }
    }
}
