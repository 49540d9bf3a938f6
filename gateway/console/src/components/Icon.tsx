// Line icons on a grid of 16. They are decoration: their controls have names of their own.

const PATHS = {
  overview: "M2 2h5v6H2zM9 2h5v3H9zM9 7h5v7H9zM2 10h5v4H2z",
  sandboxes: "M8 1.5l6 3.2v6.6L8 14.5l-6-3.2V4.7zM2 4.7L8 8l6-3.3M8 8v6.5",
  workloads: "M8 2l6.5 3L8 8 1.5 5zM1.5 8L8 11l6.5-3M1.5 11L8 14l6.5-3",
  pools: "M9 1.5L3 9h4.5L7 14.5 13 7H8.5z",
  services: "M6 1.5h4v4H6zM1.5 10.5h4v4h-4zM10.5 10.5h4v4h-4zM8 5.5V8M3.5 10.5V8h9v2.5",
  volumes: "M2.5 4c0-3 11-3 11 0s-11 3-11 0v8c0 3 11 3 11 0V4M2.5 8c0 3 11 3 11 0",
  snapshots: "M1.5 4.5h3l1-2h5l1 2h3v9h-13zM8 6.5a2.3 2.3 0 100 4.6 2.3 2.3 0 000-4.6",
  nodes: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h.5M4.5 11.25h.5",
  events: "M1.5 8h3l2-5.5 3 11 2-5.5h3",
  custom: "M2 2h5v5H2zM2 9h5v5H2zM9 9h5v5H9zM11.5 2v5M9 4.5h5",
  ingresses: "M1.5 8H10M7 5l3 3-3 3M9.5 2.5h4v11h-4",
  configmaps: "M2 4h12M2 8h12M2 12h12M5 2.5v3M11 6.5v3M7 10.5v3",
  secrets: "M3 7h10v7H3zM5 7V5a3 3 0 016 0v2M8 10v1.5",
  images: "M2 5.5h9V14H2zM5 5.5V2h9v8.5h-3",
  builds: "M2 3h12v10H2zM2 8h12M6 3v5M10 8v5",
  namespaces: "M2 5V2h3M11 2h3v3M14 11v3h-3M5 14H2v-3M6 6h4v4H6z",
  history: "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13M8 4.5V8l2.5 1.5",
  tokens: "M5 8a3 3 0 100 6 3 3 0 000-6M7.2 8.8L14 2M11.5 4.5l2 2",
  plus: "M8 3v10M3 8h10",
  more: "M3 8h.5M7.75 8h.5M12.5 8h.5",
  search: "M7 2.5a4.5 4.5 0 100 9 4.5 4.5 0 000-9M10.5 10.5L14 14",
  alert: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1",
  check: "M8 1.5a6.5 6.5 0 100 13 6.5 6.5 0 000-13M5 8.2l2 2 4-4.2",
  theme: "M13.5 9.5A6 6 0 016.5 2.5a6 6 0 107 7",
  logout: "M6.5 2.5h-4v11h4M6.5 8H14M11 5l3 3-3 3",
  folder: "M1.5 3h4.5l1.5 2h7v8h-13z",
  file: "M3.5 1.5H9L12.5 5v9.5h-9zM9 1.5V5h3.5",
  external: "M6.5 3h-4v10.5H13v-4M9.5 2H14v4.5M14 2L7.5 8.5",
  download: "M8 2v8.5M4.5 7.5l3.5 3 3.5-3M2.5 13.5h11",
  trash: "M2.5 4h11M6 4V2h4v2M4 4l.6 10h6.8L12 4",
  close: "M4 4l8 8M12 4l-8 8",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class={`icon icon-${name}`} viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
