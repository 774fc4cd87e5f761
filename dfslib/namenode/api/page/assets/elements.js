// Builds DOM nodes. Strings always become text nodes, never markup.

export const $ = (id) => document.getElementById(id);

/** Creates an element with these DOM properties. Children that are false, null or undefined are left out. */
export function element(tag, properties = {}, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children.filter((child) => child !== false && child != null));
  return node;
}

/** Creates a button that does not submit its form. */
export const button = (properties, ...children) => element("button", { type: "button", ...properties }, ...children);
