package main

import "time"

// measurements lists every figure with its target, in the order of the output.
var measurements = []measurement{
	{
		Figures: []figure{
			{Name: "backup-second-size-ratio", Unit: "x", Target: 1, AtMost: true},
			{Name: "backup-second-time-ratio", Unit: "x", Target: 1, AtMost: true},
		},
		Timeout: 20 * time.Minute,
		Run:     benchBackups,
	},
	{
		Figures: []figure{
			{Name: "commit-time", Unit: "s", Target: 5, AtMost: true},
			{Name: "commit-size", Unit: "MiB", Target: 1, AtMost: true},
		},
		Timeout: 5 * time.Minute,
		Run:     benchCommit,
	},
	{
		Figures: []figure{
			{Name: "sandbox-ratio", Unit: "x", Target: 1.2, AtMost: true},
			{Name: "sandbox-spare-ratio", Unit: "x", Target: 0.2, AtMost: true},
		},
		Timeout: 10 * time.Minute,
		Run:     benchSandbox,
	},
	{
		Figures: []figure{
			{Name: "confidential-boot-ratio", Unit: "x", Target: 1.6, AtMost: true},
			{Name: "confidential-commit-ratio", Unit: "x", Target: 1.5, AtMost: true},
			{Name: "confidential-overwrite-commit-ratio", Unit: "x", Target: 1.5, AtMost: true},
		},
		Run: benchConfidential,
	},
	farMeasurement(compareWithMirror,
		figure{Name: "copies-far-mirror-ratio", Unit: "x", Target: 1, AtMost: true},
		figure{Name: "copies-far-overwrite-mirror-ratio", Unit: "x", Target: 1, AtMost: true}),
	farMeasurement(compareWithPostgres, figure{Name: "copies-far-postgres-ratio", Unit: "x", Target: 1.1, AtMost: true}),
	{
		Figures: []figure{
			{Name: "copies-commit-ratio", Unit: "x", Target: 1.4, AtMost: true},
			{Name: "copies-overwrite-commit-ratio", Unit: "x", Target: 1.4, AtMost: true},
			{Name: "copies-unsynced-files-ratio", Unit: "x", Target: 2, AtMost: true},
			{Name: "copies-unsynced-bulk-ratio", Unit: "x", Target: 2, AtMost: true},
			{Name: "copies-sent-ratio", Unit: "x", Target: 1.1, AtMost: true},
			{Name: "copies-hang-stall", Unit: "s", Target: 0.2, AtMost: true},
			{Name: "copies-move-pause", Unit: "s", Target: 0.3, AtMost: true},
		},
		Run: benchNearCopies,
	},
	{
		Figures: []figure{
			{Name: "copies-rejoin-time-ratio", Unit: "x", Target: 1.2, AtMost: true},
			{Name: "copies-rejoin-bytes-ratio", Unit: "x", Target: 1.2, AtMost: true},
			{Name: "copies-memory-ratio", Unit: "x", Target: 1.2, AtMost: true},
		},
		Run: benchRejoin,
	},
	{
		Figures: []figure{{Name: "copies-takeover-added", Unit: "s", Target: 3, AtMost: true}},
		Run:     benchTakeoverWithData,
	},
	{
		Figures: []figure{{Name: "edit-moves", Unit: "%", Target: 25, AtMost: true}},
		Run:     measureEdit,
	},
	{
		Figures: []figure{
			{Name: "fetch-ratio", Unit: "x-of-raw-stream", Target: 0.75},
			{Name: "fetch-durable-ratio", Unit: "x-of-raw-stream-and-fsync", Target: 1},
			{Name: "fetch-cpu-ratio", Unit: "x-of-raw-stream", Target: 2.5, AtMost: true},
			{Name: "fetch-bitswap-ratio", Unit: "x-of-raw-stream", Target: 0.45},
			{Name: "fetch-bitswap-durable-ratio", Unit: "x-of-raw-stream-and-fsync", Target: 0.45},
			{Name: "fetch-client-rss", Unit: "MiB", Target: 100, AtMost: true},
			{Name: "fetch-bitswap-client-rss", Unit: "MiB", Target: 100, AtMost: true},
		},
		Rounds: 5,
		Run:    measureFetch,
	},
	{
		Figures: []figure{{Name: "fetch-80ms-ratio", Unit: "x-of-raw-stream", Target: 0.9}},
		Rounds:  3,
		Run:     measureFarFetch,
	},
	{
		Figures: []figure{
			{Name: "fetch-resume-bytes", Unit: "%", Target: 55, AtMost: true},
			{Name: "fetch-identical-leaves", Unit: "leaves", Target: 0, AtMost: true},
		},
		Rounds: 3,
		Run:    measureResume,
	},
	{
		Figures: []figure{{Name: "fetch-client-rss-1gib", Unit: "MiB", Target: 100, AtMost: true}},
		Run:     measureBigFetch,
	},
	{
		Figures: []figure{
			{Name: "guest-net-send-passt-ratio", Unit: "x", Target: 0.8},
			{Name: "guest-net-receive-passt-ratio", Unit: "x", Target: 0.8},
			{Name: "guest-net-send-unfenced-ratio", Unit: "x", Target: 0.95},
			{Name: "guest-net-receive-unfenced-ratio", Unit: "x", Target: 0.95},
			{Name: "guest-net-send-untuned-ratio", Unit: "x", Target: 1.5},
			{Name: "guest-net-receive-untuned-ratio", Unit: "x", Target: 1.5},
			{Name: "guest-net-send-slirp-ratio", Unit: "x", Target: 1},
			{Name: "guest-net-receive-slirp-ratio", Unit: "x", Target: 1},
		},
		Run: measureGuestNet,
	},
	{
		Figures: []figure{
			{Name: "idle-formd-rss", Unit: "MiB", Target: 80, AtMost: true},
			{Name: "idle-formd-cpu", Unit: "%core", Target: 1, AtMost: true},
		},
		Run: measureIdle,
	},
	{
		Figures: []figure{
			{Name: "idle-volumes-traffic-ratio", Unit: "x", Target: 0.1, AtMost: true},
			{Name: "idle-volumes-cpu-ratio", Unit: "x", Target: 3, AtMost: true},
		},
		Run: benchIdleVolumes,
	},
	{Figures: []figure{{Name: "image-convert-rate", Unit: "MB/s", Target: 25}}, Run: benchImageConversion},
	{Figures: []figure{{Name: "image-moved-ratio", Unit: "x", Target: 1.1, AtMost: true}}, Timeout: 10 * time.Minute, Run: benchImageSharing},
	{Figures: []figure{{Name: "image-ship-ratio", Unit: "x", Target: 1.1, AtMost: true}}, Timeout: 10 * time.Minute, Run: benchImageShip},
	{Figures: []figure{{Name: "form-size", Unit: "MB", Target: 65, AtMost: true}}, Run: benchFormSize},
	{
		Figures: []figure{{Name: "ingress-ratio", Unit: "x", Target: 0.8}},
		Rounds:  3,
		Run:     measureIngress,
	},
	{
		Figures: []figure{
			{Name: "load-websockets", Unit: "connections", Target: webSockets},
			{Name: "load-second-site-failures", Unit: "requests", AtMost: true},
			{Name: "load-requests-ratio", Unit: "x", Target: 0.8},
			{Name: "load-requests-far-ratio", Unit: "x", Target: 0.6},
			{Name: "load-connect-ratio", Unit: "x", Target: 2, AtMost: true},
		},
		Run: benchVisitors,
	},
	{
		Figures: []figure{
			{Name: "load-copies-cpu-ratio", Unit: "x", Target: 0.6, AtMost: true},
			{Name: "load-copies-in-step", Unit: "%", Target: 100},
			{Name: "load-copies-journal-ratio", Unit: "x", Target: 1.2, AtMost: true},
			{Name: "load-uplink-read-added", Unit: "ms", Target: 100, AtMost: true},
			{Name: "load-uplink-page-added", Unit: "ms", Target: 100, AtMost: true},
		},
		Run: benchBusyCopies,
	},
	{Figures: fioFigures(), Timeout: 15 * time.Minute, Run: benchFio},
	{
		Figures: []figure{
			{Name: "load-mesh-near-cpu-ratio", Unit: "x", Target: 0.25, AtMost: true},
			{Name: "load-mesh-far-cpu-ratio", Unit: "x", Target: 0.5, AtMost: true},
		},
		Run: benchGuestMesh,
	},
	{
		Figures: []figure{
			{Name: "memory-returned-ratio", Unit: "x", Target: 1.2, AtMost: true},
			{Name: "memory-keeper-and-shim", Unit: "MiB", Target: 25, AtMost: true},
		},
		Run: benchMemory,
	},
	{
		Figures: []figure{{Name: "mesh-dns-ratio", Unit: "x", Target: 0.8}},
		Rounds:  3,
		Run:     measureDNS,
	},
	{
		Figures: []figure{{Name: "mesh-peers-rss", Unit: "MiB", Target: 40, AtMost: true}},
		Rounds:  3,
		Run:     measurePeers,
	},
	{
		Figures: []figure{
			{Name: "mesh-userspace-ratio", Unit: "x", Target: 0.9},
			{Name: "mesh-shared-ratio", Unit: "x", Target: 0.85},
			{Name: "mesh-stream-ratio", Unit: "x", Target: 0.15},
			{Name: "mesh-relay-ratio", Unit: "x", Target: 0.15},
		},
		Rounds: 5,
		Run:    measureMesh,
	},
	{
		Figures: []figure{
			{Name: "neighbour-send-share", Unit: "%", Target: 80},
			{Name: "neighbour-write-share", Unit: "%", Target: 80},
			{Name: "neighbour-total", Unit: "%", Target: 110, AtMost: true},
		},
		Timeout: 10 * time.Minute,
		Run:     benchNeighbour,
	},
	{
		Figures: []figure{{Name: "package-moved-ratio", Unit: "x", Target: 1.2, AtMost: true}},
		Timeout: 10 * time.Minute,
		Run:     benchPackage,
	},
	{
		Figures: []figure{{Name: "ship-ratio", Unit: "x", Target: 1.15, AtMost: true}},
		Timeout: 10 * time.Minute,
		Run:     benchShip,
	},
	{
		Figures: []figure{{Name: "update-ratio", Unit: "x", Target: 1.2, AtMost: true}},
		Timeout: 20 * time.Minute,
		Run:     benchUpdate,
	},
	{
		Figures: []figure{{Name: "takeover-ratio", Unit: "x", Target: 0.5, AtMost: true}},
		Rounds:  3,
		Timeout: 10 * time.Minute,
		Run:     benchTakeover,
	},
	{
		Figures: []figure{
			{Name: "state-load-ratio", Unit: "x", Target: 1.3, AtMost: true},
			{Name: "state-load-rss", Unit: "MiB", Target: 120, AtMost: true},
			{Name: "state-update-ratio", Unit: "x", Target: 4.5, AtMost: true},
			{Name: "state-claim-ratio", Unit: "x", Target: 5, AtMost: true},
		},
		InMemory: true,
		Run:      measureStateLoad,
	},
	{
		Figures:  []figure{{Name: "state-claims-rss", Unit: "MiB", Target: 200, AtMost: true}},
		InMemory: true,
		Run:      measureStateClaims,
	},
	{
		Figures: []figure{
			{Name: "state-gossip-60-p99", Unit: "x", Target: 1.5, AtMost: true},
			{Name: "state-gossip-60-lost", Unit: "statements", Target: 0, AtMost: true},
		},
		InMemory: true,
		Run:      measureGossip,
	},
	{
		Figures:  []figure{{Name: "state-gossip-30-stale", Unit: "stores", Target: 0, AtMost: true}},
		InMemory: true,
		Run:      measureStale,
	},
	historyMeasurement("history", "state-history"),
	historyMeasurement("burst", "state-history-burst"),
	{
		Figures: []figure{
			{Name: "state-catch-up-bytes", Unit: "x", Target: 3, AtMost: true},
			{Name: "state-newcomer-bytes", Unit: "x", Target: 1.3, AtMost: true},
		},
		Run: measureStateSync,
	},
	{
		Figures: []figure{{Name: "vm-systemd-ratio", Unit: "x", Target: 1.7, AtMost: true}},
		Timeout: 10 * time.Minute,
		Run:     benchSystemd,
	},
	{
		Figures: []figure{
			{Name: "vm-template-agent-ratio", Unit: "x", Target: 0.3, AtMost: true},
			{Name: "vm-template-ready-ratio", Unit: "x", Target: 0.7, AtMost: true},
			{Name: "vm-template-pack-ratio", Unit: "x", Target: 0.45, AtMost: true},
		},
		Timeout: 20 * time.Minute,
		Run:     benchTemplate,
	},
	{
		Figures: []figure{{Name: "vm-template-memory-ratio", Unit: "x", Target: 0.4, AtMost: true}},
		Timeout: 10 * time.Minute,
		Run:     benchTemplateMemory,
	},
	{
		Figures: []figure{
			{Name: "vm-wake-ratio", Unit: "x", Target: 0.5, AtMost: true},
			{Name: "vm-wake-bare-ratio", Unit: "x", Target: 1.5, AtMost: true},
			{Name: "vm-sleep-memory-ratio", Unit: "x", Target: 0.15, AtMost: true},
		},
		Timeout: 10 * time.Minute,
		Run:     benchSleep,
	},
	{
		Figures: []figure{{Name: "pair-wake-ratio", Unit: "x", Target: 2.5, AtMost: true}, {Name: "pair-sleep-memory-ratio", Unit: "x", Target: 0.15, AtMost: true}},
		Timeout: 15 * time.Minute,
		Run:     benchSleepingPair,
	},
	{
		Figures: []figure{
			{Name: "thousand-starts-hung", Unit: "machines", AtMost: true},
			{Name: "thousand-starts-equal", Unit: "values", AtMost: true},
		},
		Run: benchStarts,
	},
	{
		Figures: []figure{{Name: "verify-chain", Unit: "s", Target: 1, AtMost: true}},
		Timeout: 10 * time.Minute,
		Run:     benchVerify,
	},
	{
		Figures: []figure{
			{Name: "vm-boot-ratio", Unit: "x", Target: 1.15, AtMost: true},
			{Name: "vm-boot", Unit: "s", Target: 15, AtMost: true},
		},
		Rounds:  3,
		Timeout: 5 * time.Minute,
		Run:     benchBoot,
	},
	{
		Figures: []figure{
			{Name: "checkpoint-time", Unit: "s", Target: 0.3, AtMost: true},
			{Name: "checkpoint-commit-ratio", Unit: "x", Target: 2, AtMost: true},
			{Name: "checkpoint-size", Unit: "MiB", Target: 3, AtMost: true},
			{Name: "checkpoint-restore", Unit: "s", Target: 1, AtMost: true},
		},
		Timeout: 10 * time.Minute,
		Run:     benchCheckpoint,
	},
}
