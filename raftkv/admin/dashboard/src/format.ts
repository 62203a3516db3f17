// Formatting of numbers and times.

export function count(value: number): string {
  return Math.round(value).toLocaleString("en-US");
}

/** `1 node`, `2 nodes`. */
export function plural(value: number, word: string, words = `${word}s`): string {
  return `${count(value)} ${value === 1 ? word : words}`;
}

export function bytes(value: number): string {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit += 1;
  }
  return `${value < 10 && unit > 0 ? value.toFixed(1) : Math.round(value)} ${units[unit]}`;
}

/** Format a duration with one unit, or two from an hour up. */
export function duration(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return `${minutes} min`;
  const hours = Math.floor(minutes / 60);
  if (hours < 24) return `${hours} h ${minutes % 60} min`;
  return `${plural(Math.floor(hours / 24), "day")} ${hours % 24} h`;
}

/** Format a duration in milliseconds, or in seconds from ten of them up. */
export function exactDuration(ms: number): string {
  return ms < 10_000 ? `${count(ms)} ms` : `${count(ms / 1000)} s`;
}

/** Format the local time to the second, with the date unless it is today. */
export function clock(atMs: number, nowMs: number = Date.now()): string {
  const at = new Date(atMs);
  const time = at.toLocaleTimeString("en-GB");
  const sameDay = at.toDateString() === new Date(nowMs).toDateString();
  if (sameDay) return time;
  return `${at.toLocaleDateString("en-GB", { day: "numeric", month: "short" })}, ${time}`;
}

/** `n1`, `n1 and n2`, `n1, n2 and n3`. */
export function list(names: string[], word = "and"): string {
  if (names.length < 2) return names.join("");
  return `${names.slice(0, -1).join(", ")} ${word} ${names[names.length - 1]}`;
}

export function capitalized(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
