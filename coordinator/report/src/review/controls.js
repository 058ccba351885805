
// Connects the buttons and the keys to the session. Each key presses a button, so both always do the same.

const session = new Session(JSON.parse($("content").textContent));
const view = new View(session);
const zoom = new Zoom();
const KEYS = { c: "change", a: "all", e: "enlarge", l: "list", x: "unusable", s: "skip", z: "undo", b: "back", h: "heat", g: "grid", d: "save" };
/** The `keyCode` of a key that an input method has handled. */
const IME_KEY = 229;
/** The file that was last saved. */
let saved;

const currentCsv = () => toCsv(session.page, session.names, session.decisions.made());

/** Performs an action, and leaves the focus where the next decision is typed. */
function act(action) {
  action();
  $("search").value = "";
  $("saved").hidden = saved === undefined || saved !== currentCsv();
  view.draw();
  const field = session.shown.length ? $("values").querySelector("input") : null;
  const isFirst = session.shown.length && !session.names.length;
  (field ?? $(isFirst ? "search" : "main")).focus({ preventScroll: true });
  field?.select();
}

function save() {
  saved = currentCsv();
  const href = URL.createObjectURL(new Blob([saved], { type: "text/csv" }));
  element("a", { href, download: fileName(saved) }).click();
  $("saved-file").textContent = fileName(saved);
  $("command").textContent = `${session.page.command} --corrections ${fileName(saved)}`;
  scrollTo(0, 0);
}

function setGrid(isGrid, item) {
  session.isGrid = isGrid;
  session.show(item);
}

const ACTIONS = {
  accept: () => session.accept(),
  change: () => session.decide("labelled", session.suggestion()),
  all: () => session.selectAll(),
  unusable: () => session.decide("unusable"),
  skip: () => session.decide("skipped"),
  undo: () => session.undo(),
  back: () => session.show(session.previous()),
  heat: () => (view.showsHeatMap = !view.showsHeatMap),
  grid: () => setGrid(!session.isGrid, session.shown[0]),
  revisit: () => setGrid(false, session.items[0]),
  continue: (queue) => (queue ? session.open(queue) : save()),
  queues: (queue) => session.open(queue),
  choices: (name) => session.choose(name),
  decisions: (id) => {
    $("decided").close();
    session.reopen(session.decisions.latest.get(id));
  },
  save,
};
for (const [id, action] of Object.entries(ACTIONS)) {
  $(id).addEventListener("click", ({ target }) => {
    const button = target.closest("button");
    if (button && !button.disabled) act(() => action(button.value));
  });
}

$("tiles").addEventListener("click", ({ target }) => {
  const tile = target.closest("button");
  if (!tile) return;
  const item = session.shown[tile.value];
  if (tile.matches(".enlarge")) {
    // The focus returns to the tile when the dialog closes, where the arrow keys go on.
    tile.previousSibling.focus();
    return zoom.open(tile.previousSibling.firstChild, item.image);
  }
  if (!session.selected.delete(item)) session.selected.add(item);
  view.drawAnswer();
});
$("enlarge").addEventListener("click", () => {
  // Enter must decide on the image afterwards, and not enlarge it again.
  $("main").focus({ preventScroll: true });
  zoom.open($("picture"), session.shown[0].image);
});
$("examples").addEventListener("click", ({ target }) => {
  const picture = target.closest("button")?.firstChild;
  if (!picture) return;
  $("main").focus({ preventScroll: true });
  zoom.open(picture, picture.alt);
});
$("list").addEventListener("click", () => {
  $("main").focus({ preventScroll: true });
  showDecisions(session, view);
});
for (const event of ["pointerover", "focusin"]) {
  $("choices").addEventListener(event, ({ target }) => view.drawExamples(target.closest("button")?.value));
}
$("search").addEventListener("input", () => {
  view.highlighted = 0;
  view.drawChoices();
});
$("values").addEventListener("input", ({ target }) => {
  session.type(target.name, target.value.trim());
  view.drawAnswer();
});

/** Returns what a key does in the search field, if it does not edit the text. */
function searchKey({ key }) {
  const move = (rows) => () => {
    view.highlighted += rows;
    view.drawChoices();
  };
  const take = () => $("choices").querySelector(".first")?.click();
  const leave = () => {
    act(() => {});
    $("main").focus({ preventScroll: true });
  };
  return { ArrowDown: move(1), ArrowUp: move(-1), Enter: take, Escape: leave }[key];
}

/** Returns what an arrow key does in the grid. */
function gridKey({ key, target }) {
  const tiles = [...$("tiles").querySelectorAll(".tile")];
  const columns = tiles.filter((tile) => tile.parentNode.offsetTop === tiles[0].parentNode.offsetTop).length;
  const offset = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[key];
  return () => tiles[tiles.includes(target) ? tiles.indexOf(target) + offset : 0]?.focus();
}

/** Returns the Latin letter of a key. In a layout of another script, that is the letter at its place on a US keyboard. */
function letterOf({ key, code }) {
  if (/^[a-z]$/i.test(key)) return key.toLowerCase();
  const isOtherScript = /[^\p{ASCII}\p{Script=Latin}]/u.test(key);
  return isOtherScript ? /^Key([A-Z])$/.exec(code)?.[1].toLowerCase() : undefined;
}

/** Returns what a key does anywhere else, if it does not edit a number. */
function pageKey(event) {
  const { key, code, target } = event;
  const letter = letterOf(event);
  const isInField = target.matches("input");
  const press = (button) => button && (() => event.repeat || button.click());
  if (event.ctrlKey || event.metaKey) return event.shiftKey ? undefined : press({ z: isInField ? null : $("undo"), s: $("save") }[letter]);
  if (key === "Enter" && event.shiftKey) return press($("change"));
  if (key === "Enter") {
    const isOnButton = target.matches("button") && !$("tiles").contains(target);
    return isOnButton ? undefined : press($(session.shown.length ? "accept" : "continue"));
  }
  if (isInField) return key === "Escape" ? () => $("main").focus({ preventScroll: true }) : undefined;
  if (key === "/" || (code === "Slash" && !letter)) return () => $("search").focus();
  if (session.shown.length) {
    if (key.startsWith("Arrow") && session.isGrid) return gridKey(event);
    if (letter === "e" && session.isGrid) return press((target.closest("#tiles > div") ?? $("tiles")).querySelector(".enlarge"));
    // The position counts, because a French keyboard has its digits on Shift.
    const digit = /^(?:Digit|Numpad)([1-9])$/.exec(code)?.[1];
    if (digit) return press($("choices").children[digit - 1]);
  }
  return press($(KEYS[letter]));
}

/** Returns what a key does in an open dialog, behind which nothing is decided. The key that has opened it closes it. */
function dialogKey(event, dialog) {
  if (event.ctrlKey || event.metaKey) return undefined;
  const isZoom = dialog === $("zoom");
  if (letterOf(event) === (isZoom ? "e" : "l")) return () => event.repeat || dialog.close();
  const button = isZoom && $({ "+": "zoom-in", "=": "zoom-in", "-": "zoom-out" }[event.key]);
  return button ? () => button.click() : undefined;
}

addEventListener("keydown", (event) => {
  // Safari ends a composition before it reports the Enter that confirms it.
  if (event.altKey || event.isComposing || event.keyCode === IME_KEY) return;
  const dialog = document.querySelector("dialog[open]");
  const outside = event.target === $("search") ? searchKey : pageKey;
  const action = dialog ? dialogKey(event, dialog) : outside(event);
  if (!action) return;
  event.preventDefault();
  action();
});
addEventListener("storage", () => {
  session.decisions.load();
  view.drawProgress();
});
addEventListener("beforeunload", (event) => {
  const { decisions } = session;
  if (!decisions.isStored && decisions.made().length && saved !== currentCsv()) event.preventDefault();
});

act(() => {});
