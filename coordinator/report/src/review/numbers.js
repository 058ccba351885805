
// Reads a typed number as a tab-separated list would, whose delimiter says nothing about its decimal separator.
// crates/dataset/src/manifest/table/numbers.rs has the same rule, and typed-numbers.json beside it tests both.

const PLAIN_NUMBER = /^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i;

/** Returns the value of `text` with these separators, or NaN. */
function reading(text, decimal, thousands) {
  const end = text.includes(decimal) ? text.indexOf(decimal) : text.length;
  const [first, ...groups] = text.slice(0, end).split(new RegExp(`[${thousands} \u00a0\u202f'’]`));
  const isGrouped = /^[+-]?[1-9]\d{0,2}$/.test(first) && groups.every((group) => /^\d{3}$/.test(group));
  const plain = first + groups.join("") + text.slice(end).replaceAll(decimal, ".");
  const isValid = (isGrouped || !groups.length) && PLAIN_NUMBER.test(plain) && Number.isFinite(Math.fround(plain));
  return isValid ? Number(plain) : NaN;
}

/** Returns the values that `text` may mean beside the target's `others`: none, one, or two if it is ambiguous. */
function meanings(text, others) {
  const signed = text.replaceAll("−", "-");
  const values = [...new Set([reading(signed, ".", ","), reading(signed, ",", ".")])].filter(Number.isFinite);
  const mayHaveThousands = text.includes(",") || others.some((value) => Math.abs(value) >= 100);
  return mayHaveThousands ? values : values.slice(0, 1);
}
