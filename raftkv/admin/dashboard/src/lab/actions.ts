// User actions, sent to POST /api/lab.

export type LabAction =
  | { wish: "cable"; between: [string, string]; broken: boolean }
  | { wish: "fault"; kind: string; node: string; broken: boolean }
  | { wish: "mend" }
  | { wish: "next"; scenario?: string }
  | { wish: "judge" };

/** Sends an action to the lab; null if there is no lab, as in a replay. */
export type Act = ((action: LabAction) => void) | null;

/** Send an action; return why it was refused, or "" on success. */
export async function send(action: LabAction): Promise<string> {
  try {
    const response = await fetch("/api/lab", { method: "POST", body: JSON.stringify(action) });
    if (response.ok) return "";
    const { error } = (await response.json()) as { error: string };
    return error;
  } catch {
    return "the lab is not responding";
  }
}
