
// The two dialogs above the page: an enlarged picture, and the list of decisions.

const MAX_ZOOM = 8;
/** The zoom to which a click on the picture leads. */
const CLICKED_ZOOM = 2.5;

class Zoom {
  /** The size of the picture, relative to that at which it fits into the window. */
  factor = 1;

  constructor() {
    $("zoom-in").onclick = () => this.set(2 * this.factor);
    $("zoom-out").onclick = () => this.set(this.factor / 2);
    $("zoom-picture").onload = () => this.set(1);
    $("zoom-picture").onclick = ({ offsetX, offsetY, target }) =>
      this.set(this.factor > 1 ? 1 : CLICKED_ZOOM, [offsetX / target.width, offsetY / target.height]);
    addEventListener("resize", () => this.set(this.factor));
  }

  /** Shows the picture of an `img` element. */
  open({ src }, name) {
    $("zoom-file").textContent = name;
    $("zoom").showModal();
    $("zoom-picture").src = src;
  }

  /** Returns the point of the picture in the middle of the window, as shares of its width and its height. */
  get centre() {
    const { scrollLeft, scrollTop, clientWidth, clientHeight, scrollWidth, scrollHeight } = $("zoom-area");
    return [(scrollLeft + clientWidth / 2) / scrollWidth, (scrollTop + clientHeight / 2) / scrollHeight];
  }

  set(factor, [across, down] = this.centre) {
    const area = $("zoom-area");
    const picture = $("zoom-picture");
    this.factor = Math.min(Math.max(factor, 1), MAX_ZOOM);
    const fitted = Math.min(area.offsetWidth / picture.naturalWidth, area.offsetHeight / picture.naturalHeight);
    picture.width = Math.floor(this.factor * fitted * picture.naturalWidth);
    picture.classList.toggle("enlarged", this.factor > 1);
    area.scrollTo(across * picture.width - area.clientWidth / 2, down * picture.height - area.clientHeight / 2);
  }
}

/** Lists the decisions that go into the file. The value of each button is the id of its image. */
function showDecisions(session, view) {
  const row = (decision) => {
    const item = session.itemOf(decision);
    const before = item?.label ? view.describe(item.label) : decision.previous;
    const outcome = element("b", {}, element("bdi", {}, view.outcome(decision)));
    const lead = decision.verb === "confirmed" ? ["Kept "] : [element("bdi", {}, before || (decision.source ? "new image" : "no label")), " → "];
    const text = element("p", {}, ...lead, outcome, element("bdi", { className: "note" }, decision.image));
    if (!item) return element("li", {}, text);
    const revisit = element("button", { value: decision.id, ariaLabel: `Revisit ${decision.image}` }, "Revisit");
    return element("li", {}, element("img", { src: source(item), alt: "" }), text, revisit);
  };
  const made = new Set(session.decisions.made());
  const latestFirst = session.decisions.steps.flat().filter((decision) => made.has(decision)).reverse();
  $("decisions").replaceChildren(...latestFirst.map(row));
  $("decided").showModal();
}
