
// Connects the buttons and the keys to the session. Each key presses a button, so both always do the same.

const session = new Session(JSON.parse($("content").textContent));
const view = new View(session);
const zoom = new Zoom();
const KEYS = { c: "change", a: "all", e: "enlarge", f: "look-up", l: "list", x: "unusable", s: "skip", z: "undo", b: "back", h: "heat", g: "grid", d: "save" };
/** The `keyCode` of a key that an input method has handled. */
const IME_KEY = 229;
/** The milliseconds and the pixels within which a second tap belongs to the first. */
const DOUBLE_TAP = { time: 400, distance: 30 };

const isSaved = () => session.decisions.isSaved;

/** Names the file and the next command, as long as that file has all decisions. */
function showSaved() {
  $("saved").hidden = !isSaved() || !session.decisions.made().length;
  if ($("saved").hidden) return;
  const file = fileName(session.decisions.version);
  $("saved-file").textContent = file;
  $("command").textContent = `${session.page.command} --corrections ${file}`;
}

/** Performs an action, and leaves the focus where the next decision is typed. */
function act(action) {
  const [before] = session.shown;
  action();
  $("search").value = "";
  showSaved();
  view.draw();
  const field = session.shown.length ? $("values").querySelector("input") : null;
  const isFirst = session.shown.length && !session.names.length;
  (field ?? $(isFirst ? "search" : "main")).focus({ preventScroll: true });
  field?.select();
  // On a phone, the answers lie below the picture.
  if (session.shown[0] !== before && $(session.shown.length ? "work" : "finished").getBoundingClientRect().top < 0) $("main").scrollIntoView();
}

function save() {
  const { version } = session.decisions;
  const download = fileName(version);
  const href = URL.createObjectURL(new Blob([toCsv(session)], { type: "text/csv" }));
  element("a", { href, download }).click();
  session.decisions.markSaved();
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
  "unusable-copies": () => session.decide("unusable", undefined, true),
  skip: () => session.decide("skipped"),
  undo: () => session.undo(),
  back: () => session.show(session.previous()),
  heat: () => (view.showsHeatMap = !view.showsHeatMap),
  grid: () => setGrid(!session.isGrid, session.shown[0]),
  revisit: () => setGrid(false, session.items[0]),
  continue: (queue) => (queue ? session.open(queue) : save()),
  queues: (queue) => session.open(queue),
  choices: (name) => session.choose(name),
  decisions: (key) => {
    $("decided").close();
    session.reopen(key);
  },
  save,
};
for (const [id, action] of Object.entries(ACTIONS)) {
  $(id).addEventListener("click", ({ target }) => {
    const button = target.closest("button");
    if (!button || button.disabled) return;
    act(() => {
      // The browser may not have reported another tab's change yet. What was chosen without seeing it is dropped.
      if (!session.catchUp() || action === save) action(button.value);
    });
  });
}

/** The last click, until the mouse moves. */
let lastClick;

/** Returns whether an event belongs to the second half of a double click. Not every browser counts taps in `detail`. */
function isRepeated({ detail, timeStamp, x, y }) {
  const isSoon = lastClick && timeStamp - lastClick.timeStamp < DOUBLE_TAP.time;
  return detail > 1 || (detail > 0 && isSoon && Math.hypot(x - lastClick.x, y - lastClick.y) < DOUBLE_TAP.distance);
}

// The second click would decide on the next image, or give the focus to whatever button has moved under the pointer.
for (const type of ["mousedown", "click"]) {
  const dropRepeated = (event) => {
    if (isRepeated(event) && event.target.closest("button:not(#zoom-in, #zoom-out), #zoom-picture")) {
      event.preventDefault();
      event.stopPropagation();
    } else if (type === "click" && event.detail) lastClick = event;
  };
  addEventListener(type, dropRepeated, { capture: true });
}
addEventListener("pointermove", ({ pointerType }) => {
  if (pointerType === "mouse") lastClick = undefined;
});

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
for (const id of ["list", "look-up"]) {
  $(id).addEventListener("click", () => {
    $("main").focus({ preventScroll: true });
    $("find").value = "";
    drawList(session, view);
    $("decided").showModal();
    if (id === "look-up") $("find").focus();
  });
}
$("find").addEventListener("input", () => drawList(session, view));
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
  if (event.target === $("find")) return { Enter: () => $("decisions").querySelector("button")?.click(), Escape: () => dialog.close() }[event.key];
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
  if (session.catchUp()) return act(() => {});
  $("saved").hidden ||= !isSaved();
  view.drawProgress();
});
addEventListener("beforeunload", (event) => {
  const { decisions } = session;
  if (!decisions.isStored && decisions.made().length && !isSaved()) event.preventDefault();
});

act(() => {});
