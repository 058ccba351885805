//! The section that shows some images as the model sees them.

use super::Section;
use super::markup::{Base64, Html};

/// `jpeg` has a row for each image, and the four columns that the headings name.
pub(super) fn section(jpeg: &[u8]) -> Section {
    let body = Html::of(
        r#"<p class="note">If you cannot tell the images apart here, the model hardly can. Of several bands, the first three are shown.</p>
<figure class="inputs"><figcaption><span>File</span><span>Preprocessed</span><span>Augmented</span><span>Augmented again</span></figcaption>
<img alt="Some images beside their preprocessed and augmented forms" src="data:image/jpeg;base64,{}"></figure>
"#,
        &[&Base64(jpeg)],
    );
    Section::new("inputs", "What the model sees", body)
}
