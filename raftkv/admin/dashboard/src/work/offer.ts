// An action of Operate, which applies only to the cluster that its dialog describes. Pure.

import type { Cluster } from "../cluster";
import { Failure } from "./channel";
import type { Plan } from "./Confirm";

export interface Offer extends Plan {
  /** Return why the action no longer applies; empty while it does. */
  objection?(now: Cluster): string;
}

/** Return the offer's plan, or one that only fails if the cluster has changed. */
export function planOf(offer: Offer, now: Cluster): Plan {
  const objection = offer.objection?.(now);
  return objection ? { ...offer, run: () => Promise.reject(new Failure("refused", objection)) } : offer;
}
