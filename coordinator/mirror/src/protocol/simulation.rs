//! Writers that race, pause and die, on a store whose requests fail and whose replies get lost, in virtual time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bucket::{Error, Kind, Version};
use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};

use super::*;

type Directory = BTreeMap<String, Content>;

/// The few names that writers create, change, remove and create again.
const NAMES: [&str; 4] = ["config.toml", "best", "a/state", "a/manifest.json"];

#[derive(Default)]
struct World {
    index: Option<Index>,
    objects: BTreeMap<String, Vec<u8>>,
    /// The snapshot that each writer is copying.
    snapshots: BTreeMap<String, Directory>,
    /// The last snapshot that was committed.
    durable: Directory,
    /// The source and the target of each copy that was begun. A paused writer may complete it at any time.
    copying: Vec<(String, String)>,
    ignores_conditions: bool,
    /// The number of requests that took effect after their writer had lost the lease.
    late_requests: usize,
}

fn contents(files: &Files) -> Directory {
    let content = |(name, entry): (&String, &Entry)| (name.clone(), entry.content.clone());
    files.iter().map(content).collect()
}

fn version(index: &Index) -> Version {
    Version {
        etag: Some(index.revision.to_string()),
        generation: None,
    }
}

impl World {
    /// Checks that a machine with an empty disk would now get exactly the last committed snapshot.
    fn check(&self) {
        let files = self.index.iter().flat_map(|index| &index.files);
        let restored = files.map(|(name, entry)| {
            let bytes = self.objects.get(entry.staged.as_ref().unwrap_or(name));
            (
                name,
                bytes.map(|bytes| String::from_utf8(bytes.clone()).unwrap()),
            )
        });
        let durable = self.durable.iter();
        let expected = durable.map(|(name, content)| (name, Some(content.checksum.clone())));
        assert_eq!(Vec::from_iter(restored), Vec::from_iter(expected));
        // This must still hold if any of these copies arrived now.
        for (from, to) in &self.copying {
            let entry = self.index.as_ref().and_then(|index| index.files.get(to));
            let settled = entry.filter(|entry| entry.staged.is_none());
            if let (Some(entry), Some(bytes)) = (settled, self.objects.get(from)) {
                assert_eq!(bytes, entry.content.checksum.as_bytes());
            }
        }
    }
}

/// One writer's connection to the store.
struct Connection<'a> {
    world: &'a RefCell<World>,
    writer: String,
    random: RefCell<fastrand::Rng>,
    /// The percentage of requests that fail, of those whose reply is lost, and of those before which it pauses.
    faults: u32,
}

impl<'a> Connection<'a> {
    fn new(world: &'a RefCell<World>, seed: u64, faults: u32) -> Self {
        Self {
            world,
            writer: format!("writer-{seed}"),
            random: RefCell::new(fastrand::Rng::with_seed(seed)),
            faults,
        }
    }

    fn below(&self, limit: u32) -> u32 {
        self.random.borrow_mut().u32(..limit)
    }

    async fn request<T>(&self, apply: impl Fn(&mut World) -> Result<T, Error>) -> Result<T, Error> {
        let is_faulty = || self.below(100) < self.faults;
        let delay = if is_faulty() { 120_000 } else { 100 };
        sleep(Duration::from_millis(self.below(delay).into())).await;
        let failed = Error::new(Kind::Unavailable, "no reply");
        if is_faulty() {
            return Err(failed);
        }
        let mut world = self.world.borrow_mut();
        let is_replaced = world
            .index
            .as_ref()
            .is_some_and(|index| index.writer != self.writer);
        world.late_requests +=
            usize::from(is_replaced && world.snapshots.contains_key(&self.writer));
        let mut result = apply(&mut world);
        if is_faulty() {
            // The reply is lost, and the client either repeats the request or gives up.
            result = if self.below(2) == 0 {
                apply(&mut world)
            } else {
                Err(failed)
            };
        }
        world.check();
        result
    }

    async fn acquire(&self, source: Option<String>) -> Result<Lease<'_, Self>, LeaseError> {
        let writer = self.writer.clone();
        let (index, version) = self.read_index().await?.unzip();
        Lease::acquire(
            self,
            &Claim {
                writer,
                source,
                may_be_clone: false,
            },
            index.unwrap_or_default(),
            version,
        )
        .await
    }

    /// Takes the lease, and mirrors `rounds` random changes of the run.
    async fn work(&self, rounds: u32) -> Result<(), LeaseError> {
        let lease = self.acquire(None).await?;
        let mut directory = contents(&lease.index().await.files);
        let mut writer = Writer::new(&lease);
        let mirror = async {
            for round in 1..=rounds {
                for name in NAMES {
                    let checksum = format!("{} {round} {name}", self.writer);
                    match self.below(3) {
                        0 => directory.insert(name.to_owned(), Content { bytes: 0, checksum }),
                        1 => directory.remove(name),
                        _ => None,
                    };
                }
                let snapshot = directory.clone();
                self.world
                    .borrow_mut()
                    .snapshots
                    .insert(self.writer.clone(), snapshot);
                match writer.mirror(&directory, round == rounds, drop).await {
                    Ok(()) => {}
                    Err(LeaseError::Store(_)) if round < rounds => {}
                    Err(error) => return Err(error),
                }
                sleep(Duration::from_secs(self.below(4).into())).await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            result = mirror => result,
            Err(error) = lease.keep() => Err(error),
        }
    }
}

impl Snapshot for Directory {
    fn files(&self) -> &Directory {
        self
    }

    fn must_upload(&self, _: &str) -> bool {
        false
    }

    fn body(&self, name: &str) -> Result<Body, Error> {
        Ok(Body::Bytes(self[name].checksum.clone().into_bytes()))
    }
}

impl Store for Connection<'_> {
    async fn read_index(&self) -> Result<Option<(Index, Version)>, Error> {
        let read =
            |world: &mut World| Ok(world.index.clone().zip(world.index.as_ref().map(version)));
        self.request(read).await
    }

    async fn write_index(
        &self,
        index: &Index,
        expected: Option<&Version>,
    ) -> Result<Version, Error> {
        self.request(|world| {
            if world.index.as_ref().map(version).as_ref() != expected && !world.ignores_conditions {
                return Err(Error::new(Kind::Conflict, "changed"));
            }
            let former = world.index.replace(index.clone()).unwrap_or_default();
            assert!(index.term == former.term + u64::from(index.writer != former.writer));
            if contents(&index.files) != world.durable {
                world.durable = world.snapshots[&self.writer].clone();
            }
            Ok(version(index))
        })
        .await
    }

    async fn write(&self, name: &str, body: Body) -> Result<(), Error> {
        let Body::Bytes(bytes) = body else {
            panic!("the simulation has no files");
        };
        self.request(|world| {
            world.objects.insert(name.to_owned(), bytes.clone());
            Ok(())
        })
        .await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), Error> {
        let copy = (from.to_owned(), to.to_owned());
        self.world.borrow_mut().copying.push(copy);
        self.request(|world| {
            let bytes = world.objects.get(from).cloned();
            let bytes = bytes.ok_or_else(|| Error::new(Kind::NotFound, "no source"))?;
            world.objects.insert(to.to_owned(), bytes);
            Ok(())
        })
        .await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        self.request(|world| {
            world.objects.remove(name);
            Ok(())
        })
        .await
    }

    async fn objects(&self, folder: &str) -> Result<Listing, Error> {
        let listed = |(name, bytes): (&String, &Vec<u8>)| {
            let (bytes, etag) = (0, String::from_utf8(bytes.clone()).unwrap());
            name.starts_with(folder)
                .then(|| (name.clone(), Listed { bytes, etag }))
        };
        self.request(|world| Ok(world.objects.iter().filter_map(listed).collect()))
            .await
    }

    async fn sleep(&self, time: Duration) {
        sleep(time).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_store_always_holds_the_last_committed_snapshot() {
    let mut late_requests = 0;
    for seed in 0..100 {
        let world = RefCell::new(World::default());
        let writers = Vec::from_iter((1..=8).map(|writer| {
            Connection::new(&world, 10 * seed + writer, [0, 3, 8][writer as usize % 3])
        }));
        join_all(writers.iter().map(|writer| async {
            sleep(Duration::from_secs(writer.below(150).into())).await;
            let life = Duration::from_secs(writer.below(400).into());
            let _ = timeout(life, writer.work(10)).await;
        }))
        .await;

        // Whatever they have left, an undisturbed writer turns it into an ordinary run directory.
        Connection::new(&world, 10 * seed, 0).work(1).await.unwrap();
        let world = world.borrow();
        let index = world.index.as_ref().unwrap();
        let mut objects = world.objects.clone();
        for (name, entry) in &index.files {
            assert_eq!(entry.staged.is_some(), index.contested.contains(name));
            assert_eq!(
                objects.remove(name).unwrap(),
                entry.content.checksum.as_bytes()
            );
            objects.retain(|name, _| Some(name) != entry.staged.as_ref());
        }
        assert!(
            !index.held && objects.is_empty(),
            "seed {seed}: {objects:?}"
        );
        late_requests += world.late_requests;
    }
    assert!(
        late_requests > 50,
        "only {late_requests} requests came from replaced writers"
    );
}

#[tokio::test(start_paused = true)]
async fn of_two_writers_that_start_at_once_one_is_refused() {
    for seed in 0..20 {
        let world = RefCell::default();
        let [one, other] = [0, 100].map(|offset| Connection::new(&world, seed + offset, 0));
        let results = join(one.work(20), other.work(20)).await;
        let refused = matches!(
            results,
            (Ok(()), Err(LeaseError::Taken)) | (Err(LeaseError::Taken), Ok(()))
        );
        assert!(
            refused && world.borrow().snapshots.len() == 1,
            "{results:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_taken_over_after_its_time_or_at_once_from_the_same_directory() {
    let world = RefCell::default();
    let [dead, restarted, elsewhere] = [1, 2, 3].map(|seed| Connection::new(&world, seed, 0));
    let first = dead.acquire(None).await.unwrap();
    let source = first.index().await.source;
    let began = tokio::time::Instant::now();
    let second = restarted.acquire(Some(source.clone())).await.unwrap();
    assert!(began.elapsed() < LEASE && second.index().await.source == source);
    let third = elsewhere.acquire(Some("another".to_owned())).await.unwrap();
    assert!(began.elapsed() > LEASE && third.index().await.source != source);
    assert!(matches!(first.keep().await, Err(LeaseError::Taken)));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_ignores_conditions_is_refused() {
    let world = RefCell::new(World {
        ignores_conditions: true,
        ..World::default()
    });
    let result = Connection::new(&world, 1, 0).work(1).await;
    assert!(
        matches!(result, Err(LeaseError::Unconditional)),
        "{result:?}"
    );
}
