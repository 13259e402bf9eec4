package scenario

// Verb is a kind of step.
type Verb struct {
	Name, About string
	takes       []string // the allowed fields, besides "do"
	needs       []string // the required ones
	kinds       []string // the allowed values of Kind
}

// Verbs lists all verbs, sorted by name.
var Verbs = []Verb{
	{"bit-rot", "corrupt part of a node's log, which takes effect at its next start", []string{"node"}, []string{"node"}, nil},
	{
		"bounce", "kill a daemon (with kind machine: its host), and start it again after a time",
		[]string{"node", "for", "kind"}, []string{"node", "for"}, []string{"daemon", "machine"},
	},
	{"change", "make an owner restart one of its instances", []string{"owner", "node"}, nil, nil},
	{"clock-jump", "move a host's wall clock", []string{"node", "by"}, []string{"node", "by"}, nil},
	{"clog", "hold back all messages to and from a node until unclog", []string{"node"}, []string{"node"}, nil},
	{
		"clone", "start another host from the last copy, and so with that node's key; kind apart also cuts off the original",
		[]string{"kind"}, nil, []string{"apart", "beside"},
	},
	{"copy", "copy a node's disk, and stop its daemon for the given time, if any", []string{"node", "for"}, []string{"node"}, nil},
	{"corrupt", "make the scenario's liars lie from now on", nil, nil, nil},
	{
		"crash", "kill a daemon (with kind machine: its host) until start or the calm at the end",
		[]string{"node", "kind"}, []string{"node"}, []string{"daemon", "machine"},
	},
	{"cut", "drop a node's messages to a share of the others, in that direction only", []string{"node", "share"}, []string{"node"}, nil},
	{"delete", "make an owner delete the named instance, or a random one", []string{"owner", "node", "name"}, nil, nil},
	{
		"disk-errors", "make every access to a node's disk fail, lose what was not synced, and restart its host after a time",
		[]string{"node", "for"}, []string{"node", "for"}, nil,
	},
	{"disk-full", "make a node's writes fail for a time", []string{"node", "for"}, []string{"node", "for"}, nil},
	{"disk-hang", "make a node's writes wait for a time", []string{"node", "for"}, []string{"node", "for"}, nil},
	{"drain", "make a node hand its replicas to other nodes", []string{"node"}, []string{"node"}, nil},
	{"equivocate-owner", "make an owner sign two changes with the same sequence number, and send them to two nodes", []string{"owner"}, nil, nil},
	{"extend", "make an owner add a field that this version does not know to the named instance, or a random one", []string{"owner", "node", "name"}, nil, nil},
	{"heal", "end all cuts and partitions", nil, nil, nil},
	{"isolate", "cut a node off from all others", []string{"node"}, []string{"node"}, nil},
	{"join", "start a share of the nodes from among the newcomers", []string{"share"}, nil, nil},
	{"kill", "remove a host for good", []string{"node"}, []string{"node"}, nil},
	{"lie", "make each liar tell one lie", []string{"kind"}, nil, []string{"boast", "equivocate", "forge", "replay", "usurp"}},
	{"lose-votes", "make a node that is down lose its lease votes", []string{"node"}, []string{"node"}, nil},
	{"loss", "set the share of messages that are lost, everywhere or to and from one node", []string{"share", "node"}, nil, nil},
	{"nat", "put a share of the nodes behind NATs, so that they reach each other only through relays", []string{"share"}, []string{"share"}, nil},
	{"partition", "split the swarm, with a random share of the nodes on one side", []string{"share", "node"}, nil, nil},
	{"reinstall", "erase a host, and let it join with a new key after a time", []string{"node", "for"}, []string{"node", "for"}, nil},
	{"replay", "make a node resend old statements", []string{"node"}, []string{"node"}, nil},
	{"scale", "make an owner change the number of replicas of the named instance, or a random one", []string{"owner", "node", "name", "replicas"}, nil, nil},
	{"ship", "make an owner ship a new instance", []string{"owner", "node", "name", "replicas", "partition", "operators", "pack-mib"}, nil, nil},
	{"slow", "delay every message to a node, for a time", []string{"node", "by", "for"}, []string{"node", "by", "for"}, nil},
	{"slow-disk", "delay every write of a node, for a time", []string{"node", "by", "for"}, []string{"node", "by", "for"}, nil},
	{"stall", "freeze a daemon for a time, while its messages wait", []string{"node", "for"}, []string{"node", "for"}, nil},
	{"start", "start a node that is down", []string{"node"}, []string{"node"}, nil},
	{"suspend", "put a host to sleep for a time", []string{"node", "for"}, []string{"node", "for"}, nil},
	{"torn-log", "crash a host in the middle of a write, and start it again after a time", []string{"node", "for"}, []string{"node", "for"}, nil},
	{"unclog", "release the messages of a clogged node", []string{"node"}, []string{"node"}, nil},
	{"undrain", "make a node accept replicas again", []string{"node"}, []string{"node"}, nil},
	{
		"upgrade", "restart a daemon in the other of two versions; the newer one publishes fields that the older one does not know",
		[]string{"node", "for"}, []string{"node", "for"}, nil,
	},
}
