// Formats numbers, names and lists for display.

export const order = new Intl.Collator("en", { numeric: true }).compare;

export const count = (number, one, several = `${one}s`) =>
  `${number.toLocaleString("en")} ${number === 1 ? one : several}`;

export const capitalised = (word) => word[0].toUpperCase() + word.slice(1);

// The kinds of endpoints that belong to a host. The code calls all of them pods, but the displayed text does not.
export const POD_KINDS = ["pod", "container", "device"];

// Count the pods. A device that was added on several hosts is counted once.
export const sizeOf = (pods) => new Set(pods.map((pod) => pod.groups.pod)).size;

// Return a count, such as "3 pods", for each kind that occurs. Pods on unreachable hosts are counted separately,
// including those that `hosts` have last reported without their names being known.
export function podCounts(pods, hosts = []) {
  return POD_KINDS.flatMap((kind) => {
    const all = pods.filter((pod) => pod.kind === kind && !pod.isExpired);
    const running = sizeOf(all.filter((pod) => !pod.host.isLost));
    const unlisted = hosts.reduce((sum, host) => sum + (host.noun === kind ? host.unlisted : 0), 0);
    const lost = sizeOf(all) - running + unlisted;
    if (lost === 0) return running ? count(running, kind) : [];
    if (running === 0) return count(lost, `unreachable ${kind}`);
    return `${count(running, kind)}, ${lost.toLocaleString("en")} unreachable`;
  });
}

// Return a string that lists the first two names and counts the rest.
export const firstNames = (names) => some(names, 2).flat(Infinity).filter(Boolean).join("");

export function rate(bytesPerSecond) {
  if (bytesPerSecond < 1) return "idle";
  const step = Math.min(Math.floor(Math.log10(bytesPerSecond * 1.0005) / 3), 3);
  const value = bytesPerSecond / 1000 ** step;
  return `${value.toFixed(step && value < 9.95 ? 1 : 0)} ${["B", "kB", "MB", "GB"][step]}/s`;
}

// Format the traffic rate, or the number of open connections if the rate is unknown. A rate requires two responses from
// an agent that counts bytes.
export const traffic = (sum) => (sum.rate === null ? `${sum.count.toLocaleString("en")} open` : rate(sum.rate));

export const ago = (seconds) => (seconds < 60 ? "just now" : `${Math.round(seconds / 60)} min ago`);

export const roundTrip = (ms) => `${ms.toFixed(ms < 10 ? 1 : 0)} ms`;

// Return the first `most` items separated by commas, followed by "and N more" if any were omitted.
export function some(items, most, show = (item) => item) {
  const shown = items.slice(0, most).map((item, at) => [at > 0 && ", ", show(item)]);
  return items.length > most ? [shown, ` and ${items.length - most} more`] : shown;
}

// Shorten a host name by dropping its domain and then its beginning. Node names usually differ at the end of their
// first label, as in ip-10-0-12-183.eu-west-1.compute.internal.
export function hostName(host, lettersMax = 17) {
  const letters = [...host.name.replace(/\.[a-z][\w.-]*$/i, "")];
  return letters.length > lettersMax ? `…${letters.slice(1 - lettersMax).join("")}` : letters.join("");
}

// Shorten a long name by eliding its middle, because similar names usually differ at the end.
export function shortened(text, lettersMax = 22) {
  const letters = [...text];
  if (letters.length <= lettersMax) return text;
  const end = Math.floor(lettersMax / 2);
  return `${letters.slice(0, lettersMax - end - 1).join("")}…${letters.slice(-end).join("")}`;
}
