//! Compares the objects of a run with its index. Users, lifecycle rules and other programs change objects too.

use std::collections::BTreeMap;

use bucket::{Bucket, Error, Kind};

use crate::protocol::{Content, Entry, Lease, Listed, Listing, Store};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    Missing,
    /// The object has other contents than the index says.
    Altered(Listed),
}

/// The files whose objects are not what the index says.
pub(crate) type Faults = BTreeMap<String, Fault>;

/// What a listing tells about the object of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ObjectState {
    Sound,
    Faulty(Fault),
    /// The size is right, but the ETag is another or was never recorded. Only the contents can tell.
    Unknown(Listed),
}

pub(crate) fn judge(name: &str, entry: &Entry, objects: &Listing) -> ObjectState {
    let Some(object) = objects.get(entry.object(name)) else {
        return ObjectState::Faulty(Fault::Missing);
    };
    // A staged object is written once, under a name that no other program uses.
    let is_same = entry.staged.is_some() || entry.etag.as_ref() == Some(&object.etag);
    match object.bytes == entry.content.bytes {
        true if is_same || entry.content.checksum == object.etag => ObjectState::Sound,
        true if entry.content.hash().is_some() => ObjectState::Unknown(object.clone()),
        _ => ObjectState::Faulty(Fault::Altered(object.clone())),
    }
}

/// Returns the files whose objects are not what the index says. It downloads the objects that are in doubt, and
/// records their ETags if they are sound. No upload may be under way.
pub(crate) async fn audit(bucket: &Bucket, lease: &Lease<'_, Bucket>) -> Result<Faults, Error> {
    let (objects, files) = (bucket.objects("").await?, lease.index().await.files);
    let (mut faults, mut verified) = (Faults::new(), Listing::new());
    for (name, entry) in &files {
        let fault = match judge(name, entry, &objects) {
            ObjectState::Sound => continue,
            ObjectState::Faulty(fault) => fault,
            ObjectState::Unknown(object) => match bucket.hash(name, object.bytes).await {
                Ok((bytes, hash)) if Content::new(bytes, hash) == entry.content => {
                    verified.insert(name.clone(), object);
                    continue;
                }
                Ok(_) => Fault::Altered(object),
                Err(error) if error.kind == Kind::NotFound => Fault::Missing,
                Err(error) => return Err(error),
            },
        };
        faults.insert(name.clone(), fault);
    }
    if !verified.is_empty() {
        // Otherwise the next audit downloads them again. The renewal notices a lost lease.
        let _ = lease.confirm(&verified).await;
    }
    Ok(faults)
}
