// Generated from the route table. To rewrite it: REWRITE=1 go test ./cmd/internal/owner/front/console

interface Reads {
  "swarm.usage": { input: Partial<Go.route.None>; result: Go.usage.LoadsNodeLoad };
  "swarm.duties": { input: Partial<Go.route.None>; result: Array<Go.overview.Concern> };
  "swarm.rights": { input: Partial<Go.route.None>; result: Go.client.Rights };
  "swarm.history": { input: Partial<Go.overview.HistoryRequest>; result: Go.overview.Timeline };
  "swarm.what-if": { input: Partial<Go.swarm.NodeRequest>; result: Go.overview.Outcome };
  "app.status": { input: Partial<Go.route.AppRequest>; result: Go.app.Status };
  "app.failure-log": { input: Partial<Go.route.AppRequest>; result: Array<Go.api.LogLine> };
  "app.explain": { input: Partial<Go.route.AppRequest>; result: Go.api.Explain };
  "app.events": { input: Partial<Go.app.EventsRequest>; result: Array<Go.history.PastEvent> };
  "app.usage": { input: Partial<Go.app.UsageRequest>; result: Go.usage.LoadsNodeSeries };
  "app.load": { input: Partial<Go.route.AppRequest>; result: Go.usage.LoadsNodeLoad };
  "app.plan-scale": { input: Partial<Go.app.ScaleRequest>; result: Go.planned.Plan };
  "app.plan-delete": { input: Partial<Go.route.AppRequest>; result: Go.planned.Plan };
  "app.plan-move": { input: Partial<Go.app.MoveRequest>; result: Go.planned.Plan };
  "app.takeover-plan": { input: Partial<Go.app.TakeoverRequest>; result: Go.app.TakeoverPlan };
  "app.domains": { input: Partial<Go.route.AppRequest>; result: Array<Go.sites.Finding> };
  "app.plan-domain-remove": { input: Partial<Go.app.DomainRequest>; result: Go.planned.Plan };
  "app.earlier-releases": { input: Partial<Go.route.AppRequest>; result: Array<string> };
  "app.jobs": { input: Partial<Go.route.AppRequest>; result: Go.api.JobReport };
  "app.job-output": { input: Partial<Go.app.JobRequest>; result: Go.app.JobOutput };
  "app.plan-job-remove": { input: Partial<Go.app.JobRequest>; result: Go.planned.Plan };
  "releases.list": { input: Partial<Go.route.AppRequest>; result: Array<Go.rollback.Release> };
  "releases.diff": { input: Partial<Go.appdata.DiffRequest>; result: Go.packer.Diff };
  "releases.plan": { input: Partial<Go.appdata.RollbackRequest>; result: Go.appdata.RollbackPlan };
  "data.disks": { input: Partial<Go.route.AppRequest>; result: Go.appdata.Disks };
  "data.volumes": { input: Partial<Go.route.AppRequest>; result: Array<Go.run.Volume> };
  "data.plan-disk": { input: Partial<Go.appdata.DiskRequest>; result: Go.planned.Plan };
  "checkpoint.plan-create": { input: Partial<Go.appdata.CheckpointRequest>; result: Go.planned.Plan };
  "checkpoint.plan": { input: Partial<Go.appdata.CheckpointRestore>; result: Go.appdata.RestorePlan };
  "checkpoint.plan-delete": { input: Partial<Go.appdata.CheckpointRequest>; result: Go.planned.Plan };
  "backups.status": { input: Partial<Go.route.AppRequest>; result: Go.appdata.BackupStatus };
  "backups.list": { input: Partial<Go.route.AppRequest>; result: Go.appdata.BackupList };
  "backups.plan-off": { input: Partial<Go.route.AppRequest>; result: Go.planned.Plan };
  "secrets.list": { input: Partial<Go.route.AppRequest>; result: Go.appdata.Secrets };
  "secrets.plan-set": { input: Partial<Go.appdata.SetSecretRequest>; result: Go.planned.Plan };
  "secrets.plan-remove": { input: Partial<Go.appdata.SecretRequest>; result: Go.planned.Plan };
  "site-password.plan-set": { input: Partial<Go.route.AppRequest>; result: Go.planned.Plan };
  "site-password.plan-remove": { input: Partial<Go.route.AppRequest>; result: Go.planned.Plan };
  "trust.readers": { input: Partial<Go.route.AppRequest>; result: Go.readers.Audience };
  "trust.verify": { input: Partial<Go.route.AppRequest>; result: Go.appdata.Verification };
  "deploy.sources": { input: Partial<Go.route.None>; result: Go.deploying.Sources };
  "deploy.present": { input: Partial<Go.route.AppRequest>; result: Go.deploying.Present };
  "deploy.last-lines": { input: Partial<Go.route.AppRequest>; result: Array<string> };
  "node.details": { input: Partial<Go.nodes.Ref>; result: Go.nodes.Details };
  "node.guests": { input: Partial<Go.nodes.Ref>; result: Go.nodes.Guests };
  "node.checks": { input: Partial<Go.nodes.Ref>; result: Array<Go.api.Check> };
  "node.refusals": { input: Partial<Go.nodes.Ref>; result: Array<Go.api.Refusal> };
  "node.plan-forget": { input: Partial<Go.nodes.ForgetRequest>; result: Go.planned.Plan };
  "node.plan-withdrawal": { input: Partial<Go.nodes.Ref>; result: Go.planned.Plan };
  "node.plan-drain": { input: Partial<Go.nodes.Ref>; result: Go.planned.Plan };
  "node.plan-refusal": { input: Partial<Go.nodes.RefuseRequest>; result: Go.planned.Plan };
  "node.plan-vouch": { input: Partial<Go.nodes.Ref>; result: Go.planned.Plan };
  "members.access": { input: Partial<Go.route.None>; result: Go.nodes.Access };
  "members.list": { input: Partial<Go.route.None>; result: Array<Go.api.Member> };
  "members.earlier-quota": { input: Partial<Go.nodes.AdmitRequest>; result: Go.nodes.EarlierQuota };
  "members.plan-admission": { input: Partial<Go.nodes.AdmitRequest>; result: Go.api.Quota };
  "members.plan-quota": { input: Partial<Go.nodes.QuotaRequest>; result: Go.planned.Plan };
  "members.plan-removal": { input: Partial<Go.nodes.KeyRef>; result: Go.planned.Plan };
  "tickets.list": { input: Partial<Go.route.None>; result: Array<Go.api.InviteInfo> };
  "tickets.plan-revocation": { input: Partial<Go.nodes.RevokeRequest>; result: Go.planned.Plan };
  "keys.list": { input: Partial<Go.route.None>; result: Array<Go.nodes.LimitedKey> };
  "keys.plan-removal": { input: Partial<Go.nodes.KeyRef>; result: Go.planned.Plan };
}

interface Streams {
  "swarm.follow": { input: Partial<Go.route.None>; result: Go.overview.Swarm };
  "app.logs": { input: Partial<Go.app.LogsRequest>; result: Go.app.LogBatch };
}

interface Actions {
  "app.restart": { input: Partial<Go.route.AppRequest>; result: Go.route.None };
  "app.start": { input: Partial<Go.route.AppRequest>; result: Go.route.None };
  "app.stop": { input: Partial<Go.route.AppRequest>; result: Go.route.None };
  "app.extend": { input: Partial<Go.app.ExtendRequest>; result: Go.route.None };
  "app.scale": { input: Partial<Go.app.ScaleRequest>; result: Go.route.None };
  "app.delete": { input: Partial<Go.route.AppRequest>; result: Go.route.None };
  "app.move": { input: Partial<Go.app.MoveRequest>; result: Go.route.None };
  "app.takeover": { input: Partial<Go.app.TakeoverOrder>; result: Go.route.None };
  "app.domain-add": { input: Partial<Go.app.DomainRequest>; result: Go.route.None };
  "app.domain-remove": { input: Partial<Go.app.DomainRequest>; result: Go.route.None };
  "app.job-run": { input: Partial<Go.app.JobRequest>; result: Go.api.JobRun };
  "app.job-add": { input: Partial<Go.app.NewJob>; result: Go.route.None };
  "app.job-remove": { input: Partial<Go.app.JobRequest>; result: Go.route.None };
  "app.jobs-pause": { input: Partial<Go.app.PauseRequest>; result: Go.route.None };
  "releases.rollback": { input: Partial<Go.appdata.RollbackRequest>; result: Go.route.None };
  "data.restore-disk": { input: Partial<Go.appdata.DiskRequest>; result: Go.route.None };
  "checkpoint.create": { input: Partial<Go.appdata.CheckpointRequest>; result: Go.route.None };
  "checkpoint.restore": { input: Partial<Go.appdata.CheckpointRestore>; result: Go.route.None };
  "checkpoint.delete": { input: Partial<Go.appdata.CheckpointRequest>; result: Go.route.None };
  "backups.set": { input: Partial<Go.appdata.ScheduleRequest>; result: Go.backups.ScheduleSet };
  "backups.off": { input: Partial<Go.route.AppRequest>; result: Go.route.None };
  "backups.now": { input: Partial<Go.route.AppRequest>; result: Array<Go.api.BackupStatus> };
  "backups.verify": { input: Partial<Go.appdata.BackupRequest>; result: Go.route.None };
  "backups.plan": { input: Partial<Go.appdata.BackupRestore>; result: Go.appdata.RestorePlan };
  "backups.restore": { input: Partial<Go.appdata.BackupRestore>; result: Go.route.None };
  "backups.to-file": { input: Partial<Go.appdata.FileRequest>; result: Go.appdata.WrittenFile };
  "restore.plan-file": { input: Partial<Go.appdata.FileRestore>; result: Go.appdata.RestorePlan };
  "restore.file": { input: Partial<Go.appdata.FileRestore>; result: Go.appdata.BroughtBack };
  "restore.plan-new": { input: Partial<Go.appdata.FileRestore>; result: Go.planned.Plan };
  "restore.plan-deleted": { input: Partial<Go.route.AppRequest>; result: Go.planned.Plan };
  "restore.deleted": { input: Partial<Go.route.AppRequest>; result: Go.appdata.BroughtBack };
  "secrets.set": { input: Partial<Go.appdata.SetSecretRequest>; result: Go.route.None };
  "secrets.remove": { input: Partial<Go.appdata.SecretRequest>; result: Go.route.None };
  "secrets.sync": { input: Partial<Go.route.AppRequest>; result: Go.route.None };
  "site-password.set": { input: Partial<Go.appdata.PasswordRequest>; result: Go.secrets.SitePasswordSet };
  "site-password.remove": { input: Partial<Go.route.AppRequest>; result: Go.route.None };
  "deploy.plan-ship": { input: Partial<Go.deploying.ShipRequest>; result: Go.deploying.Plan };
  "deploy.plan-up": { input: Partial<Go.deploying.ProjectRequest>; result: Go.deploying.Plan };
  "deploy.plan-down": { input: Partial<Go.deploying.ProjectRequest>; result: Go.deploying.Plan };
  "deploy.apply": { input: Partial<Go.deploying.ApplyRequest>; result: Go.route.None };
  "node.drain": { input: Partial<Go.nodes.DrainRequest>; result: number };
  "node.refuse": { input: Partial<Go.nodes.RefuseRequest>; result: Go.api.Refused };
  "node.vouch": { input: Partial<Go.nodes.VouchRequest>; result: Go.api.Vouch };
  "node.forget": { input: Partial<Go.nodes.ForgetRequest>; result: Go.api.Forgotten };
  "members.admit": { input: Partial<Go.nodes.AdmitRequest>; result: Go.api.Member };
  "members.set-quota": { input: Partial<Go.nodes.QuotaRequest>; result: Go.api.Member };
  "members.remove": { input: Partial<Go.nodes.KeyRef>; result: Go.api.Member };
  "tickets.create": { input: Partial<Go.nodes.TicketRequest>; result: Go.api.Invite };
  "tickets.revoke": { input: Partial<Go.nodes.RevokeRequest>; result: Go.api.InviteInfo };
  "keys.remove": { input: Partial<Go.nodes.KeyRef>; result: Go.route.None };
}

interface Terminals {
  "app.terminal": { input: Partial<Go.app.TerminalRequest>; result: Go.app.Exit };
}

declare namespace Go.advice {
  interface Shown {
    text: string;
    command?: string;
  }
}

declare namespace Go.api {
  interface BackupSchedule {
    every_seconds: number;
    keep: string;
  }
  interface BackupStatus {
    slot: number;
    last: string;
    last_made: string | null;
    running: boolean;
    requested: string;
    failure: string;
    trouble?: string;
    waits: string;
    lacks: string;
    damaged: number;
    overdue: boolean;
    same_disk?: boolean;
    same_disk_accepted?: boolean;
    schedule: string;
    follows?: Go.api.BackupSchedule;
  }
  interface Check {
    name: string;
    state: string;
    detail: string;
    fix?: string;
  }
  interface Copy {
    node: string;
    state: string;
    behind_bytes: number;
    in_step_at: string | null;
    problem?: string;
  }
  interface Desired {
    replicas: number;
    phase: string;
  }
  interface Explain {
    id: string;
    name: string;
    status: string;
    reason: string;
    code: string;
    eligible: Array<Go.api.ExplainNode>;
    excluded: Array<Go.api.ExplainNode>;
    slots: Array<Go.api.ExplainSlot>;
    budget: Go.api.ExplainBudget;
  }
  interface ExplainBudget {
    takeovers: number;
    takeovers_most: number;
    repair_bytes: number;
    repair_bytes_most: number;
    moves: number;
    moves_most: number;
    window_seconds: number;
  }
  interface ExplainNode {
    node: string;
    live: string;
    domain: string;
    weight: number;
    reason?: string;
  }
  interface ExplainSlot {
    slot: number;
    keeper: string | null;
    rank: Array<string>;
    due_seconds: number | null;
    why: Array<string>;
    claims: Array<Go.api.Replica>;
  }
  interface Forgotten {
    node: string;
  }
  interface Instance {
    id: string;
    name: string;
    owner: string;
    pack: string;
    generation: number;
    status: string;
    reason: string;
    code: string;
    desired: Go.api.Desired;
    replicas: Array<Go.api.Replica>;
    public: Array<Go.api.PublicURL>;
    spec: Go.api.Spec;
    omitted?: Array<Go.api.Omitted>;
    protection?: Array<Go.api.Protection>;
    moves?: Array<Go.api.Move>;
    handed_over?: boolean;
    stranded_on?: Array<string>;
    confidential?: boolean;
    simulated?: boolean;
    own_certificates?: Record<string, Go.api.OwnCertificate>;
    expired?: boolean;
    fence_pending?: boolean;
    newer_kernel?: string;
    locked?: boolean;
    service?: string;
    runs_in?: string;
  }
  interface Invite {
    ticket: string;
    expires?: string;
    budget_bytes?: number;
    max_members?: number;
    served_at?: Array<string>;
  }
  interface InviteInfo {
    invite: string;
    roles: Array<string>;
    expires: string | null;
    quota: Go.api.Quota;
    members: Array<string>;
    revoked: boolean;
    public: boolean;
    max_members?: number;
  }
  interface Job {
    name: string;
    cron: string;
    zone?: string;
    command: Array<string>;
    sealed_command?: string;
    timeout_seconds?: number;
    service?: string;
    from_pack: boolean;
  }
  interface JobReport {
    jobs: Array<Go.api.JobStatus>;
    runs: Array<Go.api.JobRun>;
    leader: string;
  }
  interface JobRun {
    id: string;
    job: string;
    due: string | null;
    state: string;
    started: string;
    duration_seconds: number;
    exit_code: number | null;
    reason: string;
    missed: number;
    slot: number;
    node: string;
  }
  interface JobStatus {
    name: string;
    cron: string;
    zone?: string;
    command: Array<string>;
    sealed_command?: string;
    timeout_seconds?: number;
    service?: string;
    from_pack: boolean;
    next: string | null;
    late_since: string | null;
    waits: string;
    problem: string;
  }
  interface Load {
    cpu_cores: number;
    memory_bytes: number;
    disk_bytes: number;
    standby_bytes: number;
    retained_bytes: number;
    read_bytes_per_second: number;
    written_bytes_per_second: number;
    received_bytes_per_second: number;
    sent_bytes_per_second: number;
  }
  interface LoadPoint {
    time: string;
    seconds: number;
    load: Go.api.Load;
  }
  interface LogLine {
    slot: number;
    text: string;
    time?: string;
  }
  interface Member {
    key: string;
    roles: Array<string>;
    admissions: Array<Go.api.MemberAdmission>;
    removed: boolean;
    returns: boolean;
    quota: Go.api.Quota;
    uses: Go.api.Quota;
    copies_disk_bytes?: number;
    budget_bytes?: number;
    state_bytes?: number;
    fence?: Go.fence.Fence;
  }
  interface MemberAdmission {
    role: string;
    invite: string | null;
    expires: string | null;
  }
  interface Move {
    slot: number;
    id: string;
    to?: string;
    state: string;
    failure?: string;
    restarted?: string;
  }
  interface Omitted {
    id: string;
    author: string;
    epoch: number;
    signed_at: string;
    found_at: string;
    keys: Array<string>;
  }
  interface OwnCertificate {
    expires: string;
    due?: boolean;
    expired?: boolean;
    nodes?: Array<string>;
  }
  interface Protection {
    slot: number;
    holder?: string;
    holder_absent: boolean;
    copies: Array<Go.api.Copy>;
    standbys_in_step: number;
    standbys_wanted: number;
    over_quota?: boolean;
    automatic_takeover: boolean;
    lacks_room?: boolean;
    loss: string;
    loss_since: string | null;
    waiting: boolean;
    needs_owner: boolean;
    needs_accept_loss: boolean;
    text: string;
    successor?: string;
    era: number;
    epoch: number;
  }
  interface PublicURL {
    url: string;
    nodes: Array<string>;
    addresses: Array<string>;
    silent_nodes?: Array<string>;
    own?: boolean;
  }
  interface Quota {
    instances?: number;
    replicas?: number;
    cpus?: number;
    memory?: number;
    disk?: number;
  }
  interface Refusal {
    owner: string;
    instance?: string;
    name?: string;
    reason: string;
    since: string;
  }
  interface Refused {
    refusal: Go.api.Refusal;
    undone: boolean;
    stopped: Array<string>;
  }
  interface Replica {
    node: string;
    slot: number;
    phase: string;
    ready: boolean;
    reason: string;
    code: string;
    exit_code?: number;
    pack: string;
    generation: number;
    address: string | null;
    address6: string | null;
    mesh_key: string | null;
    ssh_host_key: string | null;
    endpoint: string | null;
    accel: string | null;
    kernel?: string;
    asleep?: boolean;
    woken_by?: string;
    started_at: string | null;
    ready_at: string | null;
    on_trial?: boolean;
    undone?: string;
    undone_code?: string;
    crash_loop?: boolean;
    disk_bytes?: number;
    written?: string;
    live: string;
    replaces?: string;
    started_empty?: boolean;
    copies: Array<Go.api.Copy>;
    loss: string;
  }
  interface Spec {
    restart: number;
    vcpu: number;
    memory_bytes: number;
    borrowed_memory_bytes?: number;
    disk_bytes: number;
    env?: Record<string, string>;
    sealed_env?: Record<string, string>;
    ssh_keys?: Array<string>;
    expose?: Array<string>;
    private?: boolean;
    networks?: Array<string>;
    labels?: Record<string, string>;
    region?: string;
    operators?: Array<string>;
    partition?: string;
    voters?: Array<string>;
    gpu?: string;
    delegates?: Array<string>;
    replicate?: string;
    copies?: number;
    fence?: Go.fence.Fence;
    sleep_seconds?: number;
    paused?: boolean;
    any_host?: boolean;
    leaving?: Array<string>;
    domains?: Array<string>;
    restoring?: Array<number>;
    held_for?: Array<string>;
    backups?: Go.api.BackupSchedule;
    jobs?: Array<Go.api.Job>;
    jobs_paused?: boolean;
    frozen?: boolean;
  }
  interface Vouch {
    by: string;
    node: string;
    cpus: number;
    memory_bytes: number;
    region: string;
    domain: string;
    withdrawn?: boolean;
  }
}

declare namespace Go.app {
  interface DomainRequest {
    app: string;
    address: string;
    port: number;
    redirect: string;
  }
  interface EventsRequest {
    app: string;
    hours: number;
  }
  interface Exit {
    code: number;
  }
  interface ExtendRequest {
    app: string;
    lifetime: string;
  }
  interface JobOutput {
    text: string;
    dropped_bytes: number;
  }
  interface JobRequest {
    app: string;
    job: string;
  }
  interface LogBatch {
    lines: Array<Go.api.LogLine>;
    skipped: number;
    warnings: Array<string>;
  }
  interface LogsRequest {
    app: string;
    slot: number | null;
    pack: string;
    search: string;
  }
  interface MoveRequest {
    app: string;
    slot: number;
    to: string;
  }
  interface NewJob {
    app: string;
    job: string;
    cron: string;
    zone: string;
    command: string;
    time_limit: string;
  }
  interface PauseRequest {
    app: string;
    paused: boolean;
  }
  interface Remark {
    text: string;
    hint?: Go.advice.Shown;
  }
  interface ScaleRequest {
    app: string;
    replicas: number;
    separate_data: boolean;
  }
  interface Status {
    instance: Go.api.Instance;
    ready: number;
    wanted: number;
    hints: Array<Go.advice.Shown>;
    remarks: Array<Go.app.Remark>;
    unprotected: string;
    undone: string;
    has_log: boolean;
    has_volumes: boolean;
    has_data: boolean;
    has_copies: boolean;
    services: Array<string>;
    no_urls: string;
    down: boolean;
    stranded: boolean;
    fixable: boolean;
  }
  interface TakeoverOrder {
    app: string;
    slot: number;
    accept_loss: boolean;
    from: string;
    to: string;
  }
  interface TakeoverPlan {
    plan: Go.planned.Plan;
    from: string;
    to: string;
    automatic: boolean;
  }
  interface TakeoverRequest {
    app: string;
    slot: number;
    accept_loss: boolean;
  }
  interface TerminalRequest {
    app: string;
    slot: number;
    argv: Array<string>;
    size: Go.route.Size;
  }
  interface UsageRequest {
    app: string;
    minutes: number;
    step_minutes: number;
  }
}

declare namespace Go.appdata {
  interface BackupList {
    place: string;
    backups: Array<Go.backups.Listed>;
    warnings: Array<string>;
  }
  interface BackupRequest {
    app: string;
    id: string;
    slot: number;
  }
  interface BackupRestore {
    app: string;
    id: string;
    slot: number;
    scope: string;
    agreed: Go.appdata.RestoreTerms;
  }
  interface BackupStatus {
    every: string;
    keep: string;
    replicas: Array<Go.api.BackupStatus>;
  }
  interface BroughtBack {
    name: string;
  }
  interface CheckpointRequest {
    app: string;
    name: string;
    slot: number | null;
    volumes_only: boolean;
  }
  interface CheckpointRestore {
    app: string;
    name: string;
    slot: number | null;
    volumes_only: boolean;
    scope: string;
    agreed: Go.appdata.RestoreTerms;
  }
  interface DiffRequest {
    from: string;
    to: string;
  }
  interface DiskRequest {
    app: string;
    disk: string;
  }
  interface Disks {
    disks: Array<Go.client.NodeDisk>;
    silent: Array<string>;
  }
  interface FileRequest {
    app: string;
    file: string;
    slot: number | null;
    no_secrets: boolean;
  }
  interface FileRestore {
    file: string;
    name: string;
    replaces: string;
    scope: string;
    agreed: Go.appdata.RestoreTerms;
  }
  interface PasswordRequest {
    app: string;
    user: string;
    password: string;
    except: string;
  }
  interface RestorePlan {
    plan: Go.planned.Plan;
    terms: Go.appdata.RestoreTerms;
  }
  interface RestoreTerms {
    replaces_disk: boolean;
    changes_pack: boolean;
    left_out: string;
    backup: string;
  }
  interface RollbackPlan {
    plan: Go.planned.Plan;
    changes: Array<string>;
    replaces_disk: boolean;
    has_checkpoint: boolean;
  }
  interface RollbackRequest {
    app: string;
    release: number;
    volumes: boolean;
  }
  interface ScheduleRequest {
    app: string;
    to: string;
    every: string;
    keep: string;
    endpoint: string;
    region: string;
    access_key: string;
    secret_key: string;
    same_disk: boolean;
  }
  interface Secret {
    name: string;
    set_at: string;
    env: boolean;
    nodes: Array<string>;
    about: string;
    awaits_restart: boolean;
    needs_sync: boolean;
  }
  interface SecretRequest {
    app: string;
    name: string;
  }
  interface Secrets {
    list: Array<Go.appdata.Secret>;
    password: Go.appdata.Secret | null;
    missing: Array<string>;
    max_bytes: number;
  }
  interface SetSecretRequest {
    app: string;
    name: string;
    value: string;
    env: boolean | null;
  }
  interface Verification {
    verified: boolean;
    links: Array<Go.chain.Link>;
    conclusion: string;
  }
  interface WrittenFile {
    path: string;
    size_bytes: number;
  }
}

declare namespace Go.backups {
  interface Listed {
    id: string;
    name: string;
    instance: string;
    slot: number;
    made: string;
    node?: string;
    size_bytes: number;
    added_bytes: number;
    problem: string;
  }
  interface ScheduleSet {
    to: string;
    every_seconds: number;
    keep: string;
  }
}

declare namespace Go.chain {
  interface Link {
    link: string;
    verdict: string;
    text: string;
  }
}

declare namespace Go.client {
  interface NodeDisk {
    node: string;
    slot: number;
    name: string;
    state: string;
    size_bytes: number;
    used_bytes: number;
    has_data: boolean;
    since: string | null;
    until: string | null;
    reason: string;
    pack: string;
    before_release?: boolean;
    damaged?: boolean;
    undone?: boolean;
    disk_bytes?: number;
    restored?: string;
    replaced_by?: string;
  }
  interface Rights {
    read: boolean;
    usage: boolean;
    deploy: boolean;
    shell: boolean;
    volumes: boolean;
    own: boolean;
    deploys?: Array<string>;
    shells?: Array<string>;
  }
}

declare namespace Go.console {
  interface Failure {
    text: string;
    hints: Array<Go.advice.Shown>;
    code: string;
    exit: number;
  }
  interface Flag {
    name: string;
    value: string;
  }
  interface Frame {
    progress?: Go.console.Progress;
    result?: any;
    error?: Go.console.Failure;
    done?: boolean;
  }
  interface Progress {
    type: string;
    kind: string;
    text: string;
    step: number;
    done: number;
    total: number;
    lead?: string;
    hints?: Array<Go.advice.Shown>;
  }
  interface SessionInfo {
    read_only: boolean;
    flags: Array<Go.console.Flag>;
  }
}

declare namespace Go.deploying {
  interface App {
    name: string;
    action: string;
    losses?: Array<string>;
    settings?: Array<Go.deploying.Setting>;
    readers?: Array<Go.readers.Reader>;
    urls?: Array<string>;
  }
  interface ApplyRequest {
    plan: string;
    confirm: string;
  }
  interface Flag {
    name: string;
    value: string;
  }
  interface Plan {
    needs_builder: boolean;
    id: string;
    name: string;
    confirm: string;
    apps: Array<Go.deploying.App>;
  }
  interface Present {
    name: string;
    kind: string;
    image: string;
    project: string;
    pack: string;
    undone: boolean;
    settings: Array<Go.deploying.Setting>;
  }
  interface ProjectRequest {
    source: string;
    flags: Array<Go.deploying.Flag>;
    build_on_node: boolean;
  }
  interface Secret {
    name: string;
    value: string;
    env: boolean;
  }
  interface Setting {
    name: string;
    before: string;
    after: string;
  }
  interface ShipRequest {
    kind: string;
    source: string;
    flags: Array<Go.deploying.Flag>;
    secrets: Array<Go.deploying.Secret>;
    build_on_node: boolean;
  }
  interface Source {
    path: string;
    folder: string;
    files: Array<string>;
  }
  interface Sources {
    folder: string;
    builds: Array<Go.deploying.Source>;
    projects: Array<Go.deploying.Source>;
    images: Array<string>;
    partial: boolean;
  }
}

declare namespace Go.fence {
  interface Fence {
    egress?: string;
    isolated?: boolean;
    expires?: number;
    from_file?: boolean;
  }
}

declare namespace Go.history {
  interface PastEvent {
    time: string;
    kind: string;
    node?: string;
    instance?: string;
    name?: string;
    owner?: string;
    slot: number;
    signer?: string;
    hosts?: Array<string>;
    fence?: Go.fence.Fence;
    had_password?: boolean;
    turns?: Go.history.Turns;
    node_name?: string;
    before?: Array<string>;
    after?: Array<string>;
    reason?: string;
    text: string;
    operator?: boolean;
  }
  interface Turns {
    fence: number;
    hosts: number;
    password: number;
  }
}

declare namespace Go.nodes {
  interface Access {
    root: boolean;
    limited: boolean;
    open: boolean;
    public: boolean;
    any_owner: boolean;
  }
  interface AdmitRequest {
    key: string;
    role: string;
    limits: Go.nodes.Limits;
  }
  interface Details {
    version: string;
    accel: string;
    addresses: Array<string>;
    operators: Array<string>;
    assigned?: string;
    contact: string;
    accepts: string;
    labels: string;
    reserved: string;
    per_owner: string;
    strangers: string;
    packs: number;
    twin: string;
    equivocations: string;
    unwritable: boolean;
    vouches: Array<Go.api.Vouch>;
    own_vouch?: Go.api.Vouch;
    events: Array<Go.history.PastEvent>;
  }
  interface DrainRequest {
    node: string;
    on: boolean;
    wait: boolean;
  }
  interface EarlierQuota {
    quota: Go.api.Quota;
    plan: Go.planned.Plan;
  }
  interface ForgetRequest {
    node: string;
    drop_bases: boolean;
  }
  interface Guest {
    owner: string;
    instance: string;
    name: string;
    slot: number;
    state: string;
    cpus: number;
    memory_bytes: number;
    disk_bytes: number;
    load?: Go.api.Load;
  }
  interface Guests {
    list: Array<Go.nodes.Guest>;
    no_loads: Array<string>;
  }
  interface KeyRef {
    key: string;
  }
  interface LimitedKey {
    key: string;
    name: string;
    may: Array<string>;
    mesh: boolean;
  }
  interface Limits {
    instances: string;
    replicas: string;
    cpus: string;
    memory: string;
    disk: string;
  }
  interface QuotaRequest {
    key: string;
    limits: Go.nodes.Limits;
    budget: string;
    stop_replicas: boolean;
  }
  interface Ref {
    node: string;
  }
  interface RefuseRequest {
    node: string;
    target: string;
    reason: string;
    undo: boolean;
  }
  interface RevokeRequest {
    ticket: string;
    members: boolean;
  }
  interface TicketRequest {
    roles: Array<string>;
    ttl: string;
    limits: Go.nodes.Limits;
  }
  interface VouchRequest {
    node: string;
    cpus: string;
    memory: string;
    region: string;
    domain: string;
    undo: boolean;
  }
}

declare namespace Go.overview {
  interface App {
    id: string;
    name: string;
    runs_in?: string;
    owner?: string;
    status: string;
    reason: string;
    code: string;
    undone: boolean;
    stopped: boolean;
    down: boolean;
    wanted: number;
    ready: number;
    urls: Array<string>;
    confidential: boolean;
    simulated: boolean;
    replicas: Array<Go.overview.Replica>;
    copies: Array<Go.overview.Copy>;
  }
  interface Caller {
    owner?: string;
    socket: boolean;
    keyless: boolean;
  }
  interface Concern {
    severity: string;
    kind: string;
    app?: string;
    node?: string;
    name: string;
    text: string;
    place?: number;
    remedies: Array<Go.overview.Remedy>;
  }
  interface Copy {
    slot: number;
    node: string;
    state: string;
  }
  interface CopyFate {
    severity: string;
    app: string;
    name: string;
    text: string;
    remedies: Array<Go.overview.Remedy>;
    slot: number;
    to?: string;
    to_name?: string;
    copies_in_step: number;
    automatic_takeover: boolean;
  }
  interface Effect {
    kind: string;
    node: string;
    app?: string;
    slot: number;
  }
  interface HistoryRequest {
    since: number;
    steps: number;
  }
  interface NetworkFate {
    severity: string;
    app: string;
    name: string;
    text: string;
    remedies: Array<Go.overview.Remedy>;
    kind: string;
  }
  interface Node {
    key: string;
    name: string;
    region: string;
    live: string;
    draining: boolean;
    cpus: number;
    memory_bytes: number;
    disk_bytes: number;
    free_memory_bytes: number;
    free_disk_bytes: number;
    replicas: number;
    copies: number;
  }
  interface Outcome {
    node: string;
    name: string;
    summary: string;
    replicas: Array<Go.overview.ReplicaFate>;
    copies: Array<Go.overview.CopyFate>;
    voters: Array<Go.overview.VoterFate>;
    sites: Array<Go.overview.SiteFate>;
    network: Array<Go.overview.NetworkFate>;
    other_replicas: number;
  }
  interface PastNode {
    key: string;
    dead: boolean;
    draining: boolean;
  }
  interface Path {
    from: string;
    to: string;
    relayed: boolean;
    mesh: boolean;
    latency_seconds: number;
  }
  interface Placement {
    app: string;
    slot: number;
    node: string;
  }
  interface Remedy {
    text: string;
    command?: string;
  }
  interface Replica {
    slot: number;
    node: string;
    phase: string;
    ready: boolean;
  }
  interface ReplicaFate {
    severity: string;
    app: string;
    name: string;
    text: string;
    remedies: Array<Go.overview.Remedy>;
    slot: number;
    verdict: string;
    to?: string;
    to_name?: string;
    with_data: boolean;
    loss: string;
    lacks_secrets: boolean;
  }
  interface SiteFate {
    severity: string;
    app: string;
    name: string;
    text: string;
    remedies: Array<Go.overview.Remedy>;
    url: string;
    ingresses_left: number;
  }
  interface State {
    nodes: Array<Go.overview.PastNode>;
    replicas: Array<Go.overview.Placement>;
  }
  interface Step {
    time: string;
    kind: string;
    text: string;
    reason: string;
    app?: string;
    node?: string;
    effects: Array<Go.overview.Effect>;
  }
  interface Swarm {
    network: string;
    self: string;
    caller: Go.overview.Caller;
    nodes: Array<Go.overview.Node>;
    apps: Array<Go.overview.App>;
    paths: Array<Go.overview.Path>;
    attention: Array<Go.overview.Concern>;
  }
  interface Timeline {
    start: Go.overview.State;
    steps: Array<Go.overview.Step>;
    names: Record<string, string>;
    missing: Array<string>;
  }
  interface VoterFate {
    severity: string;
    app: string;
    name: string;
    text: string;
    remedies: Array<Go.overview.Remedy>;
    slot: number;
    voters: number;
    left: number;
    majority: boolean;
  }
}

declare namespace Go.packer {
  interface ChangedLayer {
    root: string;
    size_bytes: number;
  }
  interface Diff {
    from: string;
    to: string;
    same: boolean;
    fields: Array<Go.packer.FieldChange>;
    layers_added: Array<Go.packer.ChangedLayer>;
    layers_removed: Array<Go.packer.ChangedLayer>;
    layers_shared: number;
    files?: Go.packer.FileChanges;
  }
  interface FieldChange {
    field: string;
    from: string;
    to: string;
    from_text: string;
    to_text: string;
  }
  interface FileChange {
    path: string;
    change: string;
  }
  interface FileChanges {
    list: Array<Go.packer.FileChange>;
    more: number;
  }
}

declare namespace Go.planned {
  interface Line {
    text: string;
    command?: string;
    hints: Array<Go.advice.Shown>;
  }
  interface Plan {
    notes: Array<Go.planned.Line>;
    warnings: Array<Go.planned.Line>;
  }
}

declare namespace Go.readers {
  interface Audience {
    summary: string;
    readers: Array<Go.readers.Reader>;
    is_owner: boolean;
    asked_nodes: boolean;
    silent?: Array<string>;
  }
  interface Reader {
    kind: string;
    key?: string;
    name?: string;
    why: string;
    secrets: boolean;
    reads: Array<string>;
    may_get: Array<string>;
    operators?: Array<string>;
    reported?: boolean;
  }
}

declare namespace Go.release {
  interface Change {
    kind: string;
    name: string;
    action: string;
    from: string;
    to: string;
    sealed?: boolean;
  }
}

declare namespace Go.report {
  interface Problem {
    code: string;
    node?: string;
    node_name?: string;
    owner?: string;
    text: string;
  }
}

declare namespace Go.rollback {
  interface Release {
    number: number;
    state: string;
    why: string;
    pack: string;
    verb: string;
    time: string | null;
    author?: string;
    author_name: string;
    changes: Array<Go.release.Change>;
    summary: string;
    is_commit: boolean;
    message: string;
    image: string;
    is_stored: boolean;
    back: number;
  }
}

declare namespace Go.route {
  interface AppRequest {
    app: string;
  }
  interface None {
  }
  interface Size {
    rows: number;
    cols: number;
  }
}

declare namespace Go.run {
  interface Volume {
    path: string;
    bytes: number;
  }
}

declare namespace Go.secrets {
  interface SitePasswordSet {
    user: string;
    except_ports: Array<number>;
  }
}

declare namespace Go.sites {
  interface Finding {
    host: string;
    path?: string;
    own: boolean;
    state: string;
    reason?: string;
    needs_proof?: boolean;
    dns_problem?: string;
    leads_here?: boolean;
    addresses?: Array<string>;
    own_addresses?: Array<string>;
    taken_by_owner?: boolean;
    port_problem?: string;
    certificate?: string;
    certificate_problem?: string;
    expires?: string;
    instance: string;
    node: string;
    node_name: string;
    url?: string;
    problem?: string;
    records: Array<Go.sites.Record>;
  }
  interface Record {
    name: string;
    type: string;
    value: string;
  }
}

declare namespace Go.swarm {
  interface NodeRequest {
    node: string;
  }
}

declare namespace Go.usage {
  interface LoadsNodeLoad {
    host: boolean;
    replicas: Array<Go.usage.NodeLoad>;
    problems: Array<Go.report.Problem>;
  }
  interface LoadsNodeSeries {
    host: boolean;
    replicas: Array<Go.usage.NodeSeries>;
    problems: Array<Go.report.Problem>;
  }
  interface NodeLoad {
    node: string;
    node_name: string;
    owner: string;
    instance: string;
    name: string;
    slot: number;
    state: string;
    source: string;
    reserved_cpus: number;
    reserved_memory_bytes: number;
    reserved_disk_bytes: number;
    load: Go.api.Load;
    asleep?: boolean;
  }
  interface NodeSeries {
    node: string;
    node_name: string;
    owner: string;
    instance: string;
    name: string;
    slot: number;
    source: string;
    points: Array<Go.api.LoadPoint>;
  }
}
