// The decisions so far, as a log in the browser's storage. Each step of the log has the decisions of one key press.
//
// A label is a list of pairs of a name and a value, in every task. A decision has its image's cells of the CSV file, a
// verb, and a label unless the verb is "skipped" or "unusable". It does not depend on the page, so a later page of the
// same run continues the log.

class Decisions {
  steps = [];
  /** Whether the steps outlast the page. */
  isStored = true;
  /** The last decision on each image, by its id. */
  latest = new Map();

  constructor(key) {
    this.key = key;
    this.change(() => {});
  }

  /** Reads the log again, because another tab may have added to it. */
  load() {
    try {
      if (this.isStored) this.steps = JSON.parse(localStorage.getItem(this.key) ?? "[]");
    } catch {
      this.isStored = false;
    }
    this.index();
  }

  index() {
    this.latest = new Map(this.steps.flat().map((decision) => [decision.id, decision]));
  }

  /** Applies `edit` to the steps, stores them, and returns its result. */
  change(edit) {
    this.load();
    const result = edit(this.steps);
    this.index();
    try {
      if (this.isStored) localStorage.setItem(this.key, JSON.stringify(this.steps));
    } catch {
      this.isStored = false;
    }
    return result;
  }

  /** Returns the decisions that go into the file. */
  made() {
    return [...this.latest.values()].filter((decision) => decision.verb !== "skipped");
  }
}

const namesOf = (label) => (label ?? []).map(([name]) => name);

function isSameLabel(one, other) {
  const values = new Map(one);
  return one.length === other.length && other.every(([name, value]) => values.get(name) === value);
}
