// The decisions so far, as a log in the browser's storage. Each step of the log has the decisions of one key press.
//
// A label is a list of pairs of a name and a value, in every task. A decision has its image's cells of the CSV file, a
// verb, a label unless the verb is "skipped" or "unusable", and the time of its step. It does not depend on the page, so
// a later page of the same run continues the log.

/** Identifies an image of the page, or that of a decision. Identical files with different labels are separate images. */
const keyOf = ({ id, previous }) => `${id} ${previous}`;

class Decisions {
  steps = [];
  /** The time of the version that was last saved. */
  #saved = null;
  /** The review's random name and the time of its last change, by which `--corrections` finds its last saved state. */
  version = null;
  /** Whether the steps outlast the page. */
  isStored = true;
  /** The last decision on each image, by its key. */
  #latest = new Map();
  /** The times of the steps that this tab has made, or has found when it was opened. */
  #own;

  constructor(key) {
    this.key = key;
    this.load();
    // The log of an earlier release has no version.
    if (this.steps.length && !this.version) this.#advance();
    this.#store();
    this.#own = new Set(this.steps.map(([{ time }]) => time));
  }

  /** Reads the log again, because another tab may have changed it. */
  load() {
    try {
      if (this.isStored) {
        this.steps = JSON.parse(localStorage.getItem(this.key) ?? "[]");
        this.version = JSON.parse(localStorage.getItem(`version of ${this.key}`));
        this.#saved = localStorage.getItem(`saved of ${this.key}`);
      }
    } catch {
      this.isStored = false;
    }
    this.#latest = new Map(this.steps.flat().map((decision) => [keyOf(decision), decision]));
  }

  /** Whether the present version is in a file. */
  get isSaved() {
    return Boolean(this.version) && this.#saved === String(this.version.time);
  }

  markSaved() {
    this.#saved = String(this.version.time);
    this.#store();
  }

  #store() {
    try {
      if (this.isStored) {
        localStorage.setItem(`version of ${this.key}`, JSON.stringify(this.version));
        localStorage.setItem(`saved of ${this.key}`, this.#saved);
        localStorage.setItem(this.key, JSON.stringify(this.steps));
      }
    } catch {
      this.isStored = false;
    }
    this.load();
  }

  /** Begins a new version, which is later than the last one even if the clock has been set back. */
  #advance() {
    const review = this.version?.review ?? crypto.getRandomValues(new BigUint64Array(1))[0].toString(16);
    this.version = { review, time: Math.max(Date.now(), (this.version?.time ?? 0) + 1) };
  }

  add(step) {
    this.#advance();
    const { time } = this.version;
    this.#own.add(time);
    this.steps.push(step.map((decision) => ({ ...decision, time })));
    this.#store();
  }

  /** The step that `undo` takes back. */
  get last() {
    return this.steps.findLast(([{ time }]) => this.#own.has(time));
  }

  undo() {
    const { last } = this;
    this.steps = this.steps.filter((step) => step !== last);
    this.#advance();
    this.#store();
    return last;
  }

  /** Returns the last decision on an image, if it has one. */
  on(item) {
    return this.#latest.get(keyOf(item));
  }

  /** Returns the decisions that go into the file. */
  made() {
    return [...this.#latest.values()].filter((decision) => decision.verb !== "skipped");
  }
}

const namesOf = (label) => (label ?? []).map(([name]) => name);

function isSameLabel(one, other) {
  const values = new Map(one);
  return one.length === other.length && other.every(([name, value]) => values.get(name) === value);
}
