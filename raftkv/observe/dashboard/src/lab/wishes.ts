// What a visitor wishes, and what the lab says to it.

export type Wish =
  | { wish: "cable"; between: [string, string]; broken: boolean }
  | { wish: "fault"; kind: string; node: string; broken: boolean }
  | { wish: "mend" }
  | { wish: "next"; scenario?: string }
  | { wish: "judge" };

/** Tells the lab; null where there is none, as in a saved run. */
export type Act = ((wish: Wish) => void) | null;

/** Send a wish; return why it was refused, or nothing. */
export async function send(wish: Wish): Promise<string> {
  try {
    const response = await fetch("/api/lab", { method: "POST", body: JSON.stringify(wish) });
    if (response.ok) return "";
    const { error } = (await response.json()) as { error: string };
    return error;
  } catch {
    return "the lab does not answer";
  }
}
