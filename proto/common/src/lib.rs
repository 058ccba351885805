//! What coordinator and workers share beside the wire contract: the list of images, the framing of large files, file
//! type detection, the formats of weight files, free memory, the settings of training, credentials, logging, printable
//! text, and the ids of a run's trace. Nothing here knows what a run does.

pub mod augment;
pub mod blob;
pub mod command_line;
pub mod content;
pub mod image_sizes;
pub mod logging;
pub mod manifest;
pub mod memory;
pub mod settings;
pub mod signals;
pub mod socket;
pub mod text;
pub mod tls;
pub mod token;
pub mod trace;
pub mod training;
pub mod weights;
