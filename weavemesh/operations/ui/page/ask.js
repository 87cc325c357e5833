// Sends requests to the server, and keeps their answers only while they are recent.
//
// Times come from the wall clock, because timers and `performance.now` stop while a laptop is suspended.

// Timeout for a request. It exceeds the time for which the server waits for an agent.
const TIMEOUT_MS = 30_000;
// How long an answer is still shown after the next one was due.
export const LATE_MS = 8000;
// An answer that is expensive for the agents is refreshed less often: after PAUSE_FACTOR times its response time.
const [PAUSE_FACTOR, PAUSE_MS_MIN, PAUSE_MS_MAX] = [20, 2000, 15_000];

export const NO_ANSWER = "`weavemesh ui` does not answer; check the connection to its host";
const ENDED = "`weavemesh ui` has ended, or is cut off; start it again, and open the address that it prints";

export const since = (time) => Math.abs(Date.now() - time);

// Return {answer} or {error}. `signal` can cancel the request.
export async function ask(path, signal) {
  const [began, timeout] = [Date.now(), AbortSignal.timeout(TIMEOUT_MS)];
  try {
    const response = await fetch(path, { signal: AbortSignal.any([timeout, signal].filter(Boolean)) });
    const content = await response.json();
    // The response may have been under way when the laptop was suspended.
    if (since(began) > TIMEOUT_MS) return { error: NO_ANSWER };
    return response.ok
      ? { answer: content }
      : { error: [content.error.sentence, content.error.remedy].filter(Boolean).join("; ") };
  } catch {
    return { error: timeout.aborted ? NO_ANSWER : ENDED };
  }
}

// Keeps the answer to one request current. The request changes with what the user selects or types.
export class Question {
  #path = null;
  #reply = null;
  #at = 0;
  #pauseMs = 0;
  // Cancels the request that is under way, or is null if there is none.
  #pending = null;

  // `onChange` is called when the reply has changed. A new request waits for `delayMs`, in case another follows.
  constructor(onChange, delayMs = 0) {
    [this.onChange, this.delayMs] = [onChange, delayMs];
  }

  // Return {answer} or {error} for this path, or null if there is no recent reply. A path of null asks nothing.
  replyTo(path) {
    if (path !== this.#path) {
      this.#pending?.abort();
      [this.#path, this.#reply, this.#pending] = [path, null, null];
      if (path !== null) this.#ask(this.delayMs);
    }
    return this.#reply;
  }

  // Drop the reply if it has expired, and ask again if that is due. Call this every second.
  refresh() {
    if (this.#path === null) return;
    if (this.#reply && since(this.#at) > this.#pauseMs + LATE_MS) ((this.#reply = null), this.onChange());
    if (!this.#pending && !document.hidden && since(this.#at) >= this.#pauseMs) this.#ask(0);
  }

  async #ask(delayMs) {
    const { signal } = (this.#pending = new AbortController());
    await new Promise((resolve) => setTimeout(resolve, delayMs));
    const began = Date.now();
    const reply = await ask(this.#path, signal);
    if (signal.aborted) return;
    this.#pauseMs = Math.min(Math.max(PAUSE_FACTOR * since(began), PAUSE_MS_MIN), PAUSE_MS_MAX);
    [this.#at, this.#pending] = [Date.now(), null];
    if (JSON.stringify(reply) !== JSON.stringify(this.#reply)) ((this.#reply = reply), this.onChange());
  }
}
