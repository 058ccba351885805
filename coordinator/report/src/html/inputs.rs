//! The section that shows some images as the model sees them.

use super::Section;
use super::markup::{Base64, Html};

/// `jpeg` has a row for each image, and four columns: the file, the input, and two augmented inputs. Unless the images are
/// `augmented`, those only repeat the input, and the style sheet cuts them off.
pub(super) fn section(jpeg: &[u8], augmented: bool) -> Section {
    let mut body = Html::with_note(
        "If you cannot tell the images apart here, the model hardly can. Of several bands, the first three are shown.",
    );
    let figure = if augmented {
        r#"<figure class="inputs"><figcaption><span>File</span><span>Preprocessed</span><span>Augmented</span><span>Augmented again</span></figcaption>
<img alt="Some images beside their preprocessed and augmented forms" src="data:image/jpeg;base64,{}"></figure>
"#
    } else {
        r#"<figure class="inputs plain"><figcaption><span>File</span><span>Preprocessed</span></figcaption>
<div><img alt="Some images beside their preprocessed forms" src="data:image/jpeg;base64,{}"></div></figure>
"#
    };
    body.add(figure, &[&Base64(jpeg)]);
    Section::new("inputs", "What the model sees", body)
}
