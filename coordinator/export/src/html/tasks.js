// Turns the outputs of the head into what the page says, for each task.

const TOP_K = 5;

const percent = (value) => `${(100 * value).toFixed(1)} %`;

/** A row for each class or label, the most probable first. */
function ranked(names, probabilities) {
  const rows = probabilities.map((value, output) => ({ output, name: names[output], value, text: percent(value) }));
  return rows.sort((one, other) => other.value - one.value);
}

/** `predict` returns a heading and the rows of a table. The activation map is that of the first row. */
const TASKS = {
  "single-label": {
    outputs: "Classes",
    map: "a class activation map",
    legend: () => "Class activation map: brighter regions support the predicted class.",
    predict({ classes, outputs, temperature }, logits) {
      const rows = ranked(classes, softmaxInPlace(logits, 1 / temperature));
      const factors = rows.map(({ output, value }) => value / Math.max(outputs[output]?.threshold ?? Infinity, 1e-300));
      const largest = factors.reduce((one, other) => Math.max(one, other), 1);
      const reached = factors.indexOf(largest);
      if (reached > 0) {
        const [row] = rows.splice(reached, 1);
        rows.unshift({ ...row, note: `reaches its threshold of ${percent(outputs[row.output].threshold)}` });
      }
      return { heading: rows[0].name, rows: rows.slice(0, TOP_K) };
    },
  },
  "multi-label": {
    outputs: "Labels",
    map: "an activation map",
    legend: (name) => `Activation map: brighter regions support the label “${name}”.`,
    predict({ classes, outputs, logitThresholds }, logits) {
      const all = ranked(classes, logits.map((logit) => 1 / (1 + Math.exp(-logit))));
      for (const row of all) {
        row.isPredicted = logits[row.output] >= logitThresholds[row.output];
        row.note = `threshold ${percent(outputs[row.output].threshold ?? 0.5)}`;
      }
      const predicted = all.filter((row) => row.isPredicted);
      const rows = [...predicted, ...all.filter((row) => !row.isPredicted).slice(0, TOP_K)];
      return { heading: predicted.map((row) => row.name).join(", ") || "No label", rows };
    },
  },
  regression: {
    outputs: "Targets",
    map: "an activation map",
    legend: (name) => `Activation map: brighter regions raise the value of “${name}”.`,
    predict({ classes, outputs }, values) {
      const rows = outputs.map(({ std, margin }, output) => {
        // The last digit is about a hundredth of the target's standard deviation, or a tenth of a smaller margin.
        const step = Math.min(std / 100, (margin || Infinity) / 10);
        const rounded = (number) => number.toFixed(Math.min(20, Math.max(0, -Math.floor(Math.log10(step)))));
        const value = values[output];
        const note = margin === undefined ? "" : `90 % interval: ${rounded(value - margin)} to ${rounded(value + margin)}`;
        return { output, name: classes[output], value, text: rounded(value), note };
      });
      return { heading: rows.length > 1 ? "Predicted values" : `${rows[0].name}: ${rows[0].text}`, rows };
    },
  },
};
