import { expect, it } from "vitest";

import { linkTo, routeOf } from "./route";

it.each([
  ["#data", { view: "data" }],
  ["#now?db=0", { view: "now", database: 0 }],
  ["#data/?db=3", { view: "data", item: "", database: 3 }],
  ["#data/a/b%3fdb%3d1?db=12", { view: "data", item: "a/b%3fdb%3d1", database: 12 }],
])("reads and writes the address %s", (hash, route) => {
  expect(routeOf(hash)).toEqual(route);
  expect(linkTo(route)).toBe(hash);
});
