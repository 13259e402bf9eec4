package config

import (
	"fmt"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/crdt/stmt"
)

// BindFlags declares one flag for each key, with c's current values as defaults. Parsing writes into c.
func BindFlags(fs *pflag.FlagSet, c *Config) {
	fs.StringVar(&c.Name, "name", c.Name, "name of this node in the swarm (default: the first label of the hostname)")
	fs.StringVar(&c.Data, "data", c.Data, "directory for all of this node's data")
	fs.StringArrayVar(&c.Listen, "listen", c.Listen, "multiaddr to listen on (repeatable; default: tcp and quic-v1 on 51820 or the next free port)")
	fs.StringArrayVar(&c.PublicAddress, "public-address", c.PublicAddress,
		"IP address that leads to this host although no interface has it, as behind a cloud's NAT (repeatable)")
	fs.StringArrayVar(&c.Bootstrap, "bootstrap", c.Bootstrap, "multiaddr of a peer to connect to (repeatable)")
	fs.StringVar(&c.Join, "join", c.Join, "ticket of the network to join (see form net invite --role node), or the domain of a public network")
	fs.StringVar(&c.JoinFile, "join-file", c.JoinFile, "file that contains the ticket; unlike --join, it hides the ticket from other users of the host")
	fs.StringVar(&c.InviteFile, "invite-file", c.InviteFile,
		"file to write the first ticket of a new network to (default: DATA/ticket, or standard error if that is a terminal)")
	fs.StringVar(&c.PasswordFile, "password-file", c.PasswordFile,
		"file with the password that encrypts node.key and root.key, or off (default: the systemd credential formd.password, FORMD_PASSWORD or PASSWORD)")
	fs.StringVar(&c.Network, "network", c.Network, "name of an open network, which admits anybody and is meant for tests and LANs (default: a private network)")
	fs.StringVar(&c.API, "api", c.API, "the API's unix socket, unix:///PATH")
	fs.StringVar(&c.Web, "web", c.Web, "address that answers with health and counts, or off (default: "+DefaultWeb+" or the next free port)")
	fs.StringVar(&c.Gateway, "gateway", c.Gateway,
		"address of the IPFS gateway that serves published packs to anybody, or off (default: "+DefaultGateway+" or the next free port)")
	fs.StringVar(&c.Metrics, "metrics", c.Metrics, "address of the Prometheus metrics, or off")
	fs.StringVar(&c.Accel, "accel", c.Accel, "acceleration of VMs: auto, kvm or tcg")
	fs.StringVar(&c.VMDriver, "vm-driver", c.VMDriver, "qemu, or fake for tests (starts no VM)")
	fs.StringVar(&c.VMTemplates, "vm-templates", c.VMTemplates,
		"start VMs from a saved, booted VM instead of booting them: on, off, or auto (on if there is no KVM)")
	fs.StringVar(&c.VMNet, "vm-net", c.VMNet, "network of VMs: user, or bridge (the guests of this node's operators also get an address on the LAN)")
	fs.StringVar(&c.Bridge, "bridge", c.Bridge, "bridge that --vm-net bridge uses")
	fs.StringArrayVar(&c.AllowEgress, "allow-egress", c.AllowEgress,
		"network that guests may reach in addition to the public internet, such as 10.1.0.0/16 (repeatable)")
	fs.Var(&c.StrangerSendSpeed, "stranger-send-speed", "bytes per second that the guests of strangers may send together (0: no limit)")
	fs.Var(&c.StrangerReceiveSpeed, "stranger-receive-speed", "bytes per second that the guests of strangers may receive together (0: no limit)")
	fs.IntVar(&c.StrangerConnections, "stranger-connections", c.StrangerConnections,
		"new outgoing connections, UDP flows and DNS queries per second of the guests of strangers together (0: no limit)")
	fs.Var(&c.StrangerDiskSpeed, "stranger-disk-speed", "bytes per second that the guests of strangers may read and write together (0: no limit)")
	fs.IntVar(&c.StrangerDiskOps, "stranger-disk-ops", c.StrangerDiskOps, "reads and writes per second of the guests of strangers together (0: no limit)")
	fs.StringArrayVar(&c.StrangerClosedPorts, "stranger-closed-ports", c.StrangerClosedPorts,
		"outgoing ports that are closed for the guests of strangers, such as 25,465, or none (repeatable)")
	fs.StringVar(&c.TEE, "tee", c.TEE,
		"hardware for confidential guests: auto (AMD SEV-SNP if the host has it), sev-snp, simulated (UNPROTECTED, for tests) or off")
	fs.StringVar(&c.TEECertificates, "tee-certificates", c.TEECertificates,
		"URL of AMD's key distribution service, or of a mirror; only a node with SEV-SNP calls it")
	fs.BoolVar(&c.Ingress, "ingress", c.Ingress, "serve the public sites and ports of instances")
	fs.StringVar(&c.IngressHTTP, "ingress-http", c.IngressHTTP, "HTTP address for public sites, or off")
	fs.StringVar(&c.IngressHTTPS, "ingress-https", c.IngressHTTPS, "HTTPS address for public sites, or off")
	fs.StringArrayVar(&c.IngressDomain, "ingress-domain", c.IngressDomain,
		"DNS name under which sites are served, as APP.DOMAIN and APP.OWNER.DOMAIN (repeatable)")
	fs.StringVar(&c.IngressACME, "ingress-acme", c.IngressACME, "directory URL of the ACME certificate authority, or internal")
	fs.StringVar(&c.IngressEmail, "ingress-email", c.IngressEmail, "contact email address for the ACME certificate authority")
	fs.StringVar(&c.IngressPorts, "ingress-ports", c.IngressPorts, "range LOW-HIGH of public TCP and UDP ports to serve under their own numbers (default: none)")
	fs.StringArrayVar(&c.IngressAddress, "ingress-address", c.IngressAddress,
		"address that site names resolve to and that this node cannot detect, such as a load balancer's (repeatable)")
	fs.StringArrayVar(&c.IngressTrustedProxy, "ingress-trusted-proxy", c.IngressTrustedProxy,
		"address or network of a proxy in front of this ingress, whose X-Forwarded-For and X-Forwarded-Proto count (repeatable)")
	fs.StringVar(&c.IngressLog, "ingress-log", c.IngressLog,
		"access log for the owners of sites: short (with the networks of clients), full (with their addresses) or off")
	fs.StringVar(&c.IngressResolver, "ingress-resolver", c.IngressResolver,
		"DNS server, as IP or IP:PORT, that the ingress asks about the names of sites (default: the host's)")
	fs.Var(&c.IngressTimeout, "ingress-timeout", "how long a public site may take to start a response before the client gets a 504")
	fs.StringVar(&c.Mesh, "mesh", c.Mesh,
		"this host's own mesh interface: auto (if formd may create one), kernel, userspace or off; guests are always on the mesh")
	fs.IntVar(&c.MeshPort, "mesh-port", c.MeshPort, "UDP port of the mesh (0: the UDP port of --listen)")
	fs.StringVar(&c.MeshPrefix, "mesh-prefix", c.MeshPrefix, "IPv4 prefix of the mesh, when creating a network (default: "+stmt.DefaultPrefix4.String()+")")
	fs.StringVar(&c.MeshZone, "mesh-zone", c.MeshZone, "DNS zone of the mesh, when creating a network (default: "+stmt.DefaultZone+")")
	fs.BoolVar(&c.Witness, "witness", c.Witness, "only vote on takeovers, so that two other nodes need no owner for them; run no VM and keep no copy")
	fs.IntVar(&c.CPUs, "cpus", c.CPUs, "cores offered to instances (0: all)")
	fs.Var(&c.Memory, "memory", "memory offered to instances (0: what the host can spare)")
	fs.Var(&c.Disk, "disk", "disk offered to instances (0: what the data directory's disk can spare)")
	fs.StringArrayVar(&c.Label, "label", c.Label, "label K=V that placement constraints can match (repeatable)")
	fs.StringVar(&c.Region, "region", c.Region, "region of this node")
	fs.StringArrayVar(&c.Accept, "accept", c.Accept,
		"whose instances may run here, and whose sites an ingress serves: any, public, members, operator or owner:KEY,… (default: operator; members after --join)")
	fs.StringArrayVar(&c.Operator, "operator", c.Operator, "owner key of an operator of this node (repeatable)")
	fs.IntVar(&c.ReserveCPUs, "reserve-cpus", c.ReserveCPUs, "offered cores that only the instances of this node's operators may use")
	fs.Var(&c.ReserveMemory, "reserve-memory", "offered memory that only the instances of this node's operators may use")
	fs.Var(&c.ReserveDisk, "reserve-disk", "offered disk that only the instances of this node's operators may use")
	fs.StringVar(&c.MaxPerOwner, "max-per-owner", c.MaxPerOwner, "the most that any other owner may use here, such as replicas=4,cpus=4,memory=4G,disk=50G")
	fs.StringVar(&c.Contact, "contact", c.Contact, "how owners can reach this node's operator, such as an email address; every member sees it")
	fs.Var(&c.TakeoverDelay, "takeover-delay", "how long to wait before taking over a replica of a dead node (0: 10s)")
	fs.Var(&c.CheckpointEvery, "checkpoint-every", "interval of automatic checkpoints of volumes (0: none, not even before a release)")
	fs.StringVar(&c.BackupDir, "backup-dir", c.BackupDir, "folder in which owners may keep scheduled backups, or off (default: backups in the data folder)")
	fs.StringArrayVar(&c.BackupNetworks, "backup-networks", c.BackupNetworks,
		"address or network of S3 servers for scheduled backups, in addition to what guests may reach (repeatable)")
	fs.Var(&c.CatchUpSpeed, "catch-up-speed", "bytes per second that this node sends to standbys that catch up (0: no limit)")
	fs.Var(&c.RebalanceAfter, "rebalance-after", "how long another node must be preferred before a running replica moves there (0: never move)")
	fs.StringVar(&c.LogFormat, "log-format", c.LogFormat, "text or json")
	fs.StringVar(&c.LogLevel, "log-level", c.LogLevel, "debug, info, warn or error")
	fs.BoolVar(&c.StopVMs, "stop-vms", c.StopVMs, "stop the VMs when formd is stopped")
	fs.BoolVar(&c.NoPortmap, "no-portmap", c.NoPortmap, "do not ask the router for a port (UPnP, NAT-PMP)")
	fs.BoolVar(&c.NoMDNS, "no-mdns", c.NoMDNS, "do not look for peers on the LAN")
}

// Resolve returns the validated configuration and the path of its file, if any. The given flags
// override the file (see Find), and the file overrides the defaults.
func Resolve(given *pflag.FlagSet, explicit string, env Env) (Config, string, error) {
	c := Default(env)
	path := FindFile(explicit, env)
	if path != "" {
		var err error
		if c, err = Load(path, c); err != nil {
			return c, path, err
		}
	}
	over := pflag.NewFlagSet("", pflag.ContinueOnError)
	BindFlags(over, &c)
	var first error
	var names []string
	given.Visit(func(f *pflag.Flag) {
		names = append(names, f.Name)
		target := over.Lookup(f.Name)
		if target == nil || first != nil {
			return
		}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			first = target.Value.(pflag.SliceValue).Replace(list.GetSlice())
			return
		}
		if err := over.Set(f.Name, f.Value.String()); err != nil {
			first = fmt.Errorf("--%s: %w", f.Name, err)
		}
	})
	if first != nil {
		return c, path, first
	}
	if err := c.readTicket(); err != nil {
		return c, path, err
	}
	return c, path, AddFilePositions(path, c.Validate(), names...)
}
