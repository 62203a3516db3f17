// Entry point of the lab's page: replays the run embedded in the file, or else connects live.

import { mount } from "../main";
import { LabApp } from "./LabApp";
import { ReplayApp } from "./ReplayApp";
import "./lab.css";
import { Replay, unpack } from "./replay";

const saved = document.getElementById("run")?.textContent;
if (saved) {
  const replay = new Replay(await unpack(saved));
  mount("lab", <ReplayApp replay={replay} />);
} else {
  mount("lab", <LabApp />);
}
