// Schedules a repeated request.

export interface Timers {
  now(): number;
  /** Returns a function that cancels the timer. */
  after(ms: number, run: () => void): () => void;
}

/** The shortest pause after a failure. */
export const RETRY_MS = 1000;

/** Runs a task once per interval while it is active. Two runs never overlap. */
export class Poller {
  private active = false;
  private running = false;
  private again = false;
  private cancel: (() => void) | undefined;

  /** `task` resolves to whether it succeeded. With an infinite interval, it runs only on activation and on `refresh`. */
  constructor(
    private readonly task: () => Promise<boolean>,
    private readonly intervalMs: () => number,
    private readonly timers: Timers,
  ) {}

  setActive(active: boolean): void {
    this.active = active;
    this.refresh();
  }

  /** Runs the task now, or right after the current run, whose answer may predate a change. */
  refresh(): void {
    this.cancel?.();
    this.again = this.running;
    if (this.active && !this.running) void this.run();
  }

  private async run(): Promise<void> {
    const started = this.timers.now();
    this.running = true;
    const succeeded = await this.task();
    this.running = false;
    if (this.again) {
      this.refresh();
    } else if (this.active && Number.isFinite(this.intervalMs())) {
      const remaining = this.intervalMs() - (this.timers.now() - started);
      this.cancel = this.timers.after(Math.max(remaining, succeeded ? 0 : RETRY_MS), () => this.refresh());
    }
  }
}
