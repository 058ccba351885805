// Pure functions that format numbers, times and the run's state for the live page. Events arrive already
// formatted in the status. Nothing here touches the DOM or returns markup.

/** Formats a number with `decimals` decimal places. A missing or non-finite value gives a dash. */
export function number(value, decimals) {
  return Number.isFinite(value) ? value.toFixed(decimals) : "–";
}

/** Formats a loss with about four significant digits. */
export function loss(value) {
  if (value >= 1e5 && value < Infinity) return value.toExponential(1).replace("+", "");
  return number(value, value >= 10 ? 2 : value >= 1 ? 3 : 4);
}

export function percent(share) {
  return Number.isFinite(share) ? `${(100 * share).toFixed(2)} %` : "–";
}

/** Formats an epoch's value of `metric`: as a percentage, or with about four significant digits. */
export function score(metric, epoch) {
  const value = epoch?.[metric.field];
  if (metric.is_fraction || !Number.isFinite(value)) return percent(value);
  return Math.abs(value) >= 1e3 && Math.abs(value) < 1e8 ? value.toFixed(0) : value.toPrecision(4);
}

/** Formats a learning rate, for example 3.00e-4. A parameter group with a rate of 0 is frozen. */
export function lr(value) {
  if (value === 0) return "frozen";
  return Number.isFinite(value) ? value.toExponential(2) : "–";
}

/** Formats a duration in seconds, for example 4.2 s, 3 min 05 s, 2 h 10 min. */
export function duration(seconds) {
  if (!Number.isFinite(seconds)) return "–";
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  const whole = Math.round(seconds);
  const pad = (value) => String(value).padStart(2, "0");
  if (whole < 60) return `${whole} s`;
  if (whole < 3600) return `${Math.floor(whole / 60)} min ${pad(whole % 60)} s`;
  return `${Math.floor(whole / 3600)} h ${pad(Math.floor((whole % 3600) / 60))} min`;
}

/** Formats the time of day, preceded by the date if that differs from the date of `now`. */
export function clock(time, now = new Date()) {
  if (Number.isNaN(time.getTime())) return "–";
  const pad = (value) => String(value).padStart(2, "0");
  const day = `${time.getFullYear()}-${pad(time.getMonth() + 1)}-${pad(time.getDate())} `;
  const hours = [time.getHours(), time.getMinutes(), time.getSeconds()].map(pad).join(":");
  return (time.toDateString() === now.toDateString() ? "" : day) + hours;
}

export function plural(count, one, many = `${one}s`) {
  return `${count} ${count === 1 ? one : many}`;
}

export function gpu({ utilization, memory_used_bytes: used, memory_total_bytes: total, temperature_celsius: celsius }) {
  const gib = (bytes) => number(bytes / 2 ** 30, 1);
  return `${number(100 * utilization, 0)} % busy, ${gib(used)} of ${gib(total)} GiB, ${celsius} °C`;
}

export function rank({ rank, candidate }) {
  return `${rank ?? "–"}${candidate ? ` of candidate ${candidate}` : ""}`;
}

/** Counts the workers that are there. During a comparison, only the running candidates have any. */
export function workers({ workers, workers_expected: expected, generation }) {
  const present = workers.filter(({ state }) => state !== "lost");
  const lost = present.length < workers.length ? `, ${workers.length - present.length} lost` : "";
  const counted = plural(present.length, "worker");
  const candidates = new Set(workers.map(({ candidate }) => candidate).filter(Boolean));
  if (candidates.size) return `${counted} on ${plural(candidates.size, "candidate")}${lost}`;
  return `${counted}${present.length > expected ? "" : ` of ${expected} expected`}${lost}, process group generation ${generation}`;
}

const STATES = {
  waiting: "Waiting",
  preparing: "Preparing the data",
  training: "Training",
  validating: "Validating",
  finishing: "Finishing",
  finished: "Finished",
  failed: "Failed",
};

/** Returns the stages of a job, or none if it only trains and tests. */
export function stages(status) {
  return status.stages.every(({ name }) => name === "training" || name === "test") ? [] : status.stages;
}

function currentStage(status) {
  return stages(status).find(({ state }) => state !== "finished" && state !== "skipped");
}

/** Formats the name of a stage, for example "Paired test" or "Teacher: trials". */
export function stageTitle({ name }) {
  return capital(name.replace("teacher-", "teacher: ").replace("-", " "));
}

export function stageCount({ done, total, unit }) {
  return total ? `${done} of ${plural(total, unit.slice(0, -1))}` : "";
}

/** Returns the title, the sentence and the tone that describe the job's state. */
export function state(status) {
  const stage = currentStage(status);
  const ofRun = runState(status);
  if (!stage) return ofRun;
  if (stage.state === "stopped") {
    const hasRunStopped = isOver(status) && ofRun.tone !== "good";
    return hasRunStopped ? ofRun : { title: "Stopped", sentence: `The stage ${stage.name} has not finished`, tone: "" };
  }
  const parts = [`Stage ${status.stages.indexOf(stage) + 1} of ${status.stages.length}`, stageCount(stage)];
  // The status may still be that of an earlier run, and the other stages need no training workers.
  if (!isOver(status) && /(trials|comparison|training)$/.test(stage.name)) {
    const before = status.stages[status.stages.indexOf(stage) - 1];
    const isStarting = status.state === "waiting" || status.state === "preparing";
    if (stage.name.endsWith("training") && before?.name.endsWith("comparison") && isStarting) {
      parts.push(status.waiting_for ? `The winner is chosen, and waits for ${status.waiting_for}` : "Loading the winner");
    } else if (stage.name.endsWith("comparison") && stage.total && stage.done === stage.total) parts.push("Choosing the winner");
    else if (status.waiting_for) parts.push(ofRun.sentence);
    else if (stage.name.endsWith("training")) parts.push(status.state === "preparing" ? ofRun.title : ofRun.sentence);
    else if (timeLeft(status)) parts.push(`about ${duration(timeLeft(status))} until all models have trained`);
  }
  return { title: stageTitle(stage), sentence: parts.filter(Boolean).join(" · "), tone: "" };
}

function runState(status) {
  const title = STATES[status.state] ?? status.state;
  if (status.state === "failed") {
    const end = status.events.findLast((entry) => entry.event === "ended");
    return { title, sentence: end?.reason ?? "", tone: "bad" };
  }
  if (status.state === "finished") {
    const tone = { interrupted: "", non_finite_loss: "bad" }[status.stop_reason] ?? "good";
    const sentence = capital(status.stopped);
    return { title: tone === "good" ? title : "Stopped", sentence, tone };
  }
  const soFar = `${duration(status.now - status.progress_timestamp)} so far`;
  if (status.waiting_for) {
    const still = status.state === "waiting" || status.state === "preparing";
    return { title: still ? title : "Waiting", sentence: `Waiting for ${status.waiting_for}, ${soFar}`, tone: "" };
  }
  const moving = status.state === "training" || status.state === "validating";
  const left = moving ? remaining(status, status.run_seconds_left) : null;
  return { title, sentence: left === null ? capital(soFar) : `Up to ${duration(left)} left`, tone: "" };
}

/** Returns an estimate of the remaining `seconds`, reduced by the time since the last step. */
export function remaining(status, seconds) {
  return seconds === null ? null : Math.max(0, seconds - (status.now - status.progress_timestamp));
}

/** Returns the estimated seconds until training ends, with all trials and candidates, unless that time has passed. */
export function timeLeft({ end_timestamp: end, now }) {
  return end > now ? end - now : null;
}

/** Returns whether nothing more is to come, neither of the current run nor of a later stage. */
export function hasJobEnded(status) {
  const stage = currentStage(status);
  return stage ? stage.state === "stopped" : isOver(status);
}

/** Returns whether the current run has ended. */
export function isOver(status) {
  return status.state === "finished" || status.state === "failed";
}

function capital(text) {
  return text ? text[0].toUpperCase() + text.slice(1) : "";
}
