// The parts of the API's responses that the page reads (docs/reference/api.md), and the page's own model.

export type Verdict = "OK" | "DEGRADED" | "DOWN";

export interface Incident {
  verdict: Verdict;
  kind: string;
  subjects: string[];
  title: string;
  details: string[];
  remedy: string;
  services_down: string[];
  services_degraded: string[];
}

export interface Member {
  name: string;
  address: string;
  witness: boolean;
  here: boolean;
  connected: boolean;
  presence?: string;
  unfit?: { cause: string };
  heard_age_ms: number | null;
  report: {
    ready: boolean;
    ready_reason: string;
    drained?: boolean;
    addresses?: string[] | null;
    probes?: { verified_ms: number | null; unverified?: string };
  } | null;
}

export interface Status {
  verdict: Verdict;
  summary: string;
  incidents: Incident[];
  node: string;
  cluster: string;
  program: string;
  uptime_ms: number;
  config: { running: number };
  quorum: { reached: boolean; connected: number; voters: number; needed: number };
  members: Member[];
  vips: unknown[];
  services: { name: string; evidence?: Evidence; leads_to?: string[] }[];
  bans?: { networks: number; hits: number };
  /** In a large configuration: the figures of the worst services, which came with the status. */
  worst?: Stats;
}

export interface Evidence {
  summary: string;
  causes?: { cause: string; clients: number }[];
  test?: string;
}

export interface Rates {
  connections: number;
  rate: number;
  error_rate: number;
  in_rate: number;
  out_rate: number;
  latency_ms: number | null;
  latency_p99_ms: number | null;
}

export interface Figures extends Rates {
  total: number;
  errors: number;
  bytes_in: number;
  bytes_out: number;
  responses: number[] | null;
}

export interface Graph {
  total: (number | null)[];
  errors: (number | null)[];
}

export interface Server {
  name: string;
  address: string;
  host: string | null;
  weight: number;
  max: number;
  backup: boolean;
  state: string;
  state_ms: number;
  usable: boolean;
  reason: string | null;
  check: { age_ms: number; took_ms: number | null; passed: boolean; result: string } | null;
  down_from: string[];
  unmeasured?: boolean;
  figures: Figures;
  graph: Graph;
}

export type Rules = Pick<Service, "rules" | "policies">;

export interface Rule {
  when: string[];
  actions: string[];
  service: string | null;
}

export interface Service {
  name: string;
  kind: "site" | "http" | "tcp" | "udp" | "kernel" | "dsr";
  names: string[];
  listen: string[];
  leads_to: string[];
  rules?: Rule[];
  policies?: Rule[];
  serves_files?: boolean;
  /** Missing on a public page. */
  directories?: string[];
  has_check: boolean;
  state: "up" | "degraded" | "down";
  state_ms: number;
  servers_usable: number;
  waiting: number;
  figures: Figures;
  graph: Graph;
  servers: Server[];
  servers_omitted?: number;
}

export interface Address {
  name: string;
  addresses: string[];
  holders: string[];
  shares?: Record<string, number>;
}

export interface Certificate {
  name: string;
  source: "file" | "cluster" | "acme" | "local";
  services: string[];
  expires_unix_ms: number | null;
  expires_soon?: boolean;
  renewal_unix_ms: number | null;
  error: string | null;
}

export interface NodeStats {
  name: string;
  age_ms: number | null;
  stale: boolean;
  problem: string | null;
  figures: Figures | null;
}

export interface Stats {
  unix_ms: number;
  public?: boolean;
  nodes: NodeStats[];
  figures: Figures;
  addresses: Address[];
  certificates: Certificate[];
  services: Service[];
  selection?: Selection;
  status?: Status;
}

export interface Matches {
  all: number;
  trouble: number;
  found: number;
}

export interface Selection {
  age_ms: number;
  services: Matches;
  certificates: Matches;
  service_states: Record<string, number>;
  server_states: Record<string, number>;
}

export interface Point extends Rates {
  unix_ms: number;
  over_ms: number;
  partial: boolean;
  response_rates: number[] | null;
}

export interface Mark {
  unix_ms: number;
  kind: "takeover" | "config";
  what: string;
}

export interface History {
  points: Point[];
  marks: Mark[];
  incomplete?: boolean;
}

export interface Client {
  client: string;
  node?: string;
  connections: number;
  in_per_s: number;
  out_per_s: number;
  age_ms: number;
}

/** A text is empty if it does not apply. */
export interface Failure {
  node: string;
  client: string | null;
  count: number;
  age_ms: number;
  service: string;
  listen: string;
  upstream_service: string;
  server: string;
  rule: number | null;
  policy: number | null;
  protocol: string;
  status: number | null;
  cause: string;
  reason: string;
  method: string;
  host: string;
  path: string;
}

export interface Restraint {
  client: string;
  key: string;
  rule: number | null;
  policy: number | null;
  rate: string | null;
}

export interface ClientReport {
  network: string | null;
  bans: { network: string; left_ms: number; author: string; comment: string; exempt?: string }[];
  restraints: Restraint[];
  sticky: { client: string; server: string }[];
  failures: Failure[];
  more: boolean;
  silent: { node: string; gap: string | { old_process: number }; why: string }[];
  notes: string[];
}

export interface LogEvent {
  node: string;
  unix_ms: number;
  severity: "info" | "warning" | "alert";
  subject: string;
  kind?: string;
  what: string;
  why: string;
}

/** The colour of a state. `idle` is neither trouble nor service: a replica, a backup, a drained server. */
export type Tone = "good" | "idle" | "warn" | "bad";

export interface State {
  label: string;
  tone: Tone;
}

export interface Route {
  view: string;
  /** The service in `#/services/NAME`. */
  service: string | null;
  query: URLSearchParams;
}

/** The data from which a view is drawn. `null` stands for a response that has not arrived yet. */
export interface Snapshot {
  route: Route;
  status: Status;
  stats: Stats;
  history: History | null;
  /** The rules and policies of the service in the route. */
  rules: Rules | null;
  clients: Client[] | null;
  /** The failures of the service in the route, and why its last request has failed. */
  failures: ClientReport | null;
  failuresError: string | null;
  events: LogEvent[] | null;
  /** Whether the node has stopped responding, so that all data is old. */
  isOffline: boolean;
}

/** The attributes and event handlers of an element. */
export type Props = Record<string, string | number | boolean | null | undefined | ((event: never) => void)>;

/** The description of an element or a text, and the DOM node that shows it. */
export interface VNode {
  tag: string;
  props: Props;
  children: VNode[];
  text?: string;
  node?: Element | Text;
}

export type Child = VNode | string | number | false | null | undefined | Child[];
