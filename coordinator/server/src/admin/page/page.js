// Subscribes to the status stream and renders it. Names and error messages come from workers and are
// untrusted, so they are inserted only as text, never as markup.

import { draw, ofRun } from "./chart.js";
import * as words from "./words.js";

/** The milliseconds without a message after which the server counts as unreachable. It sends at least every 5 s. */
const SILENCE = 15_000;
/** The milliseconds between two attempts to reconnect. */
const RETRY = 2_000;
/** The straggler ratio above which a rank is marked as slow. */
const SLOW = 1.2;
/** The age at which a worker's last heartbeat is marked as late. Workers send one every second. */
const LATE_SECONDS = 5;

const $ = (id) => document.getElementById(id);
let status = null;
let source = null;
let heard = 0;

function connect() {
  source?.close();
  source = new EventSource("status/stream");
  heard = Date.now();
  source.onmessage = (message) => {
    heard = Date.now();
    $("links").hidden = false;
    show(JSON.parse(message.data));
    if (words.hasJobEnded(status)) link("over", "run ended");
    else link("live", "live");
  };
  source.onerror = lost;
}

function lost() {
  if (!source) return;
  source.close();
  source = null;
  const at = words.clock(new Date(heard));
  if (!status) link("gone", "The coordinator is not responding; retrying");
  else if (words.hasJobEnded(status)) keep();
  else if ($("link").dataset.link !== "gone") link("gone", `The coordinator has been unreachable since ${at}; reconnecting`);
  setTimeout(connect, RETRY);
}

/** Keeps the final status on screen after the coordinator has exited, and removes the links, which no longer work. */
function keep() {
  link("over", "The coordinator has ended; its results are in the run directory");
  $("links").hidden = true;
  $("predictions").removeAttribute("href");
}

setInterval(() => {
  if (source && Date.now() - heard > SILENCE) lost();
}, 1_000);

function link(kind, text) {
  const node = $("link");
  if (node.dataset.link !== kind && (kind === "gone" || node.dataset.link === "gone")) {
    announce(kind === "gone" ? text : "The coordinator is back");
  }
  node.dataset.link = kind;
  say(node, text);
}

function announce(text) {
  $("news").textContent = text;
}

/** Sets a node's text only if it differs, so that text selections and screen readers are not disturbed. */
function say(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Like `say`, but sets the commands of the coordinator as code. Other backticks may be part of the user's names. */
function sayWithCode(node, text) {
  each(node, "span", text.split(/`(coordinator [^`]*)`/).map((part, at) => [part, at % 2]), (span, [part, isCode]) => {
    if (isCode && !span.firstChild) span.append(document.createElement("code"));
    say(isCode ? span.firstChild : span, part);
  });
}

/** Gives `parent` one child element of type `kind` per item, and calls `fill` with each child and its item. */
function each(parent, kind, items, fill) {
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  while (parent.children.length < items.length) parent.append(document.createElement(kind));
  items.forEach((item, at) => fill(parent.children[at], item));
}

/** Fills a table row from a list of `[text, class]` cells. */
function row(node, cells, kind = "td") {
  each(node, kind, cells, (cell, [text, name = ""]) => {
    if (kind === "th") cell.scope = "col";
    say(cell, text);
    if (cell.className !== name) cell.className = name;
  });
}

function show(next) {
  const former = status;
  status = next;
  const { title, sentence, tone } = words.state(next);
  say($("run"), next.run);
  say($("state"), title);
  say($("sentence"), sentence);
  $("now").dataset.tone = tone;
  $("needs-secret").hidden = !next.needs_secret;
  document.title = `${title}${next.epoch && !words.isOver(next) ? ` ${next.epoch}/${next.epochs}` : ""} · ${next.run}`;
  showResult(next);
  showProgress(next);
  showFigures(next);
  showStages(words.stages(next));
  showCandidates(next.candidates);
  showTrials(next);
  showCurves(next);
  showHistory(next);
  showOutputs(next.display.outputs);
  showRates(next);
  showWorkers(next);
  showEvents(next);
  showPredictions(next);
  say($("place"), next.run_directory && `Run directory ${next.run_directory}`);
  if (former) showNews(former, next, title, sentence);
}

/** Shows the result of a job that has ended at the top, as the console does. Until then, the remarks stay with their table. */
function showResult(now) {
  const { headline, remarks = [] } = now.display.outputs ?? {};
  const isFinal = Boolean(headline) && words.hasJobEnded(now);
  $("headline").hidden = !isFinal;
  if (isFinal) {
    say($("headline-name"), headline.name);
    each($("headline-value"), "span", [[headline.value, ""], ...headline.asides.map((text) => [text, "aside"])], (node, [text, name]) => {
      node.className = name;
      say(node, text);
    });
  }
  for (const [id, listed] of [["result-remarks", isFinal ? remarks : []], ["outputs-remarks", isFinal ? [] : remarks]]) {
    $(id).hidden = !listed.length;
    each($(id), "li", listed, (node, [title, text]) => {
      if (!node.firstChild) node.append(document.createElement("b"), " ", document.createElement("span"));
      node.firstChild.className = title === "Warning" ? "bad" : "";
      say(node.firstChild, `${title}:`);
      sayWithCode(node.lastChild, `${text}.`);
    });
  }
}

function showProgress(now) {
  const { epoch, epochs, step, steps_per_epoch: steps, history } = now;
  $("figures").hidden = !epoch && !history.length;
  $("bars").hidden = $("figures").hidden || (words.isOver(now) && words.stages(now).length > 0) || !$("headline").hidden;
  const part = steps && epoch > history.length ? step / steps : 0;
  bar("epochs", history.length + part, epochs, `Epoch ${epoch || history.length} of at most ${epochs}`);
  bar("steps", step, steps, steps ? `Step ${step} of ${steps}` : "Steps of this epoch");
}

function bar(id, value, max, text) {
  $(id).max = max || 1;
  $(id).value = value;
  say($(`${id}-label`), text);
}

function showFigures(now) {
  const best = now.best;
  const { metrics: [metric], outputs } = now.display;
  const [left, ofEpoch] = [words.timeLeft(now), words.remaining(now, now.epoch_seconds_left)];
  const start = now.early_stopping_start;
  const counts = start > 1 ? `; losses count from epoch ${start}` : "";
  // With --metric or temperature scaling, the best epoch need not have the best loss.
  const isBeaten = best && now.history.some((epoch) => epoch.epoch >= start && (epoch.validation_loss ?? NaN) < best.validation_loss);
  const shown = [
    ["Throughput", words.number(now.images_per_second || NaN, 1), "images/s"],
    ["Training loss", words.loss(now.train_loss ?? NaN), now.train_loss === null ? "" : "of this epoch"],
    [best?.epoch < start || isBeaten ? "Validation loss" : "Best validation loss", words.loss(best?.validation_loss ?? NaN), best ? `in epoch ${best.epoch}${counts}` : "no epoch done"],
    [`Validation ${metric.title}`, words.score(metric, best), outputs?.qualifiers ?? (best ? `in epoch ${best.epoch}` : "")],
    ["Patience", `${now.epochs_without_improvement} of ${now.patience}`, "epochs without improvement"],
    words.isOver(now)
      ? ["Epochs done", String(now.history.length), `of at most ${now.epochs}`]
      : ["Time left", words.duration(left), ofEpoch === null ? "" : `${words.duration(ofEpoch)} in this epoch`],
  ];
  each($("figures"), "div", shown, (node, [name, value, aside]) => {
    if (!node.firstChild) {
      const [term, data, small] = ["dt", "dd", "span"].map((kind) => document.createElement(kind));
      small.className = "aside";
      data.append(document.createElement("span"), small);
      node.append(term, data);
    }
    say(node.children[0], name);
    say(node.children[1].children[0], value);
    say(node.children[1].children[1], aside);
  });
}

function showStages(stages) {
  $("stages-card").hidden = !stages.length;
  each($("stages"), "li", stages, (node, stage) => {
    if (!node.firstChild) node.append(...["b", "progress", "span", "span"].map((kind) => document.createElement(kind)));
    const [name, progress, count, result] = node.children;
    node.dataset.state = stage.state;
    say(name, words.stageTitle(stage));
    progress.ariaLabel = name.textContent;
    progress.max = stage.total || 1;
    progress.value = stage.state === "finished" ? progress.max : stage.done;
    say(count, words.stageCount(stage));
    say(result, stage.result ?? (stage.state === "pending" ? "" : stage.state));
  });
}

function showTrials({ trials }) {
  $("trials-card").hidden = !trials.length;
  each($("trials"), "li", trials, (node, { number, text }) => {
    node.value = number;
    node.className = number ? "" : "unscored";
    say(node, text);
  });
}

function showCandidates(board) {
  $("candidates-card").hidden = !board;
  if (!board) return;
  say($("candidates-shown"), board.shown ? `The figures, the curves and the events on this page are those of candidate ${board.shown}.` : "");
  say($("candidates-notes"), board.notes);
  const cells = (texts) => texts.map((text, at) => [text, board.numeric[at] ? "number" : "wide"]);
  row($("candidates").tHead.rows[0], cells(board.columns), "th");
  each($("candidates").tBodies[0], "tr", board.rows.map(cells), row);
}

let drawn = "";
function showCurves(now, again = false) {
  say($("curves-words"), now.curves);
  const { metrics: [metric], units } = now.display;
  say($("loss-unit"), units[0]);
  say($("score-name"), metric.heading);
  say($("score-unit"), units[1]);
  const { history, best, epochs, early_stopping_start: start, patience_end: end } = now;
  const over = words.isOver(now);
  const running =
    !over && now.train_loss !== null && now.epoch > history.length && now.step > 0
      ? [now.epoch, now.train_loss]
      : null;
  $("curves-card").hidden = !history.length && !running;
  const key = JSON.stringify([history, best, running, over, start, end]);
  if ($("curves-card").hidden || (key === drawn && !again)) return;
  drawn = key;
  const charts = ofRun({
    metric,
    history,
    running,
    best: best && {
      ...best,
      loss: `best ${words.loss(best.validation_loss)}`,
      score: words.score(metric, best),
    },
    start,
    until: best && !over ? Math.min(epochs, end) : undefined,
  });
  draw($("loss"), charts.loss);
  draw($("score"), charts.score);
}
new ResizeObserver(() => status && showCurves(status, true)).observe($("loss"));

function showOutputs(outputs) {
  // The first row has the headings.
  $("outputs-card").hidden = !outputs || outputs.rows.length < 2;
  if (!outputs) return;
  for (const part of ["title", "notes"]) say($(`outputs-${part}`), outputs[part]);
  const [headings, ...rows] = outputs.rows.map((cells) => cells.map((text, at) => [text, at ? "number" : "wide"]));
  row($("outputs").tHead.rows[0], headings, "th");
  each($("outputs").tBodies[0], "tr", rows, row);
}

function showHistory({ history, best, display: { metrics } }) {
  $("history-details").hidden = !history.length;
  const headings = ["Epoch", "Training loss", "Validation loss", ...metrics.map(({ heading }) => heading), "Images/s", "Time"];
  row($("history").tHead.rows[0], [...headings.map((text) => [text, "number"]), ["Note"]], "th");
  each($("history").tBodies[0], "tr", history, (node, epoch) =>
    row(node, [
      [String(epoch.epoch), "number"],
      [words.loss(epoch.train_loss ?? NaN), "number"],
      [words.loss(epoch.validation_loss ?? NaN), "number"],
      ...metrics.map((metric) => [words.score(metric, epoch), "number"]),
      [words.number(epoch.images_per_second, 1), "number"],
      [words.duration(epoch.seconds ?? NaN), "number"],
      [epoch.epoch === best?.epoch ? "best" : "", "good"],
    ]),
  );
}

function showRates({ learning_rates: lrs }) {
  $("rates-card").hidden = !lrs.length;
  each($("rates").tBodies[0], "tr", lrs, (node, { group, lr }) =>
    row(node, [[group, "wide"], [words.lr(lr), "number"]]),
  );
}

function showWorkers(now) {
  const over = words.isOver(now);
  const slow = (worker) => worker.straggler_ratio > SLOW;
  const late = (worker) => !over && worker.heartbeat_timestamp !== null && now.now - worker.heartbeat_timestamp > LATE_SECONDS;
  const those = (holds) => {
    const ranks = now.workers.filter(holds).map(words.rank);
    const named = ranks.slice(0, 8).join(", ") + (ranks.length > 8 ? ", …" : "");
    return ranks.length && `${ranks.length === 1 ? "rank" : "ranks"} ${named}`;
  };
  const parts = [
    words.workers(now),
    those(slow) && `${those(slow)} over ${SLOW} times as slow as the median, which delays the others`,
    those(late) && `${those(late)} without a heartbeat for over ${LATE_SECONDS} s`,
  ];
  $("workers-card").hidden = !now.workers.length;
  say($("workers-words"), `${parts.filter(Boolean).join("; ")}.`);
  const hasGpus = now.workers.some((worker) => worker.device.startsWith("cuda"));
  $("workers-gpu").hidden = !hasGpus;
  each($("workers").tBodies[0], "tr", now.workers, (node, worker) => {
    const { batch_share: share, straggler_ratio: ratio, heartbeat_timestamp: beat } = worker;
    const age = Math.max(0, now.now - beat);
    row(node, [
      [words.rank(worker)],
      [worker.host, "wide"],
      [worker.device, "wide"],
      ...(hasGpus ? [[worker.gpu && !over ? words.gpu(worker.gpu) : "–", "wide"]] : []),
      [worker.state, worker.state === "lost" ? "wide bad" : "wide"],
      [String(worker.step), "number"],
      [share === null ? "–" : words.percent(share), "number"],
      [ratio === null ? "–" : `${slow(worker) ? "slow " : ""}${words.number(ratio, 2)}`, slow(worker) ? "number bad" : "number"],
      [beat === null || over ? "–" : `${age < 10 ? age.toFixed(1) : Math.round(age)} s ago`, late(worker) ? "number bad" : "number"],
    ]);
  });
}

function showEvents({ events }) {
  const others = events.filter(({ event }) => event !== "trial");
  $("events-card").hidden = !others.length;
  each($("events"), "li", others.toReversed(), (node, entry) => {
    if (!node.firstChild) {
      const text = document.createElement("span");
      text.append(document.createElement("b"), " ", document.createElement("span"));
      node.append(document.createElement("time"), text);
    }
    const { tone, title, text } = entry;
    const [time, sentence] = node.children;
    node.className = tone && `tone-${tone}`;
    time.dateTime = entry.time;
    say(time, words.clock(new Date(entry.time)));
    say(sentence.children[0], title);
    sayWithCode(sentence.children[1], text);
  });
}

function showPredictions({ predictions_timestamp: time, display }) {
  const image = $("predictions").firstElementChild;
  if (time === null) {
    $("predictions-card").hidden = true;
    image.removeAttribute("src");
    return;
  }
  const address = `predictions.png?${time}`;
  if (image.getAttribute("src") === address) return;
  image.src = $("predictions").href = address;
  image.onload = () => {
    $("predictions-card").hidden = false;
    say($("predictions-words"), `${display.predictions}.`);
  };
}

/** Announces state changes, incidents and finished epochs to screen readers. */
function showNews(former, next, title, sentence) {
  const newest = next.events.at(-1);
  const incident = newest && newest.time !== former.events.at(-1)?.time && ["lost", "recovered", "stalled"].includes(newest.event);
  if (words.state(former).title !== title && !(former.state + next.state).includes("validating")) {
    announce(`${title}. ${sentence}`);
  } else if (incident) {
    announce(`${newest.title}: ${newest.text}`);
  } else if (next.history.length > former.history.length) {
    const [last, metric] = [next.history.at(-1), next.display.metrics[0]];
    announce(`Epoch ${last.epoch} done: validation loss ${words.loss(last.validation_loss ?? NaN)}, ${metric.title} ${words.score(metric, last)}.`);
  }
}

connect();
