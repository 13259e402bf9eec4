package dns

import (
	"hash/maphash"
	"maps"
	"net/netip"
	"slices"

	"github.com/miekg/dns"
)

// TTL is how many seconds clients may cache an answer or a denial. A dead replica disappears from
// all caches within this time.
const TTL = 5

// Name is an entry of the zone. A name without targets exists but has no addresses.
type Name struct {
	// Name is relative to the zone and has no trailing dot: "hello", "0.hello".
	Name     string
	Targets  []Target
	Services []Service
}

func (n Name) equal(o Name) bool {
	return n.Name == o.Name && slices.Equal(n.Targets, o.Targets) && slices.Equal(n.Services, o.Services)
}

// Target is a VM, node or device that a name resolves to.
type Target struct {
	// Host is the target's own name, relative to the zone, or empty. SRV records point to it. If it
	// equals the enclosing Name, the target's addresses get PTR records.
	Host  string
	Addr4 netip.Addr // zero: none
	Addr6 netip.Addr // zero: none
}

// Service is a port on a name's targets, served as SRV records at Label.Name ("_ssh._tcp.web").
type Service struct {
	Label string
	Port  uint16
}

// Limits of a zone.
const (
	maxNames    = 100_000
	maxTargets  = 64 // per name
	maxServices = 64 // per name
)

// zone is an immutable snapshot of all records. Successive zones share their unchanged parts.
type zone struct {
	apex    string // canonical
	reverse []netip.Prefix
	soa     []dns.RR
	ns      []dns.RR
	// server is the name of this server, and serverAt has its addresses. It is kept out of names,
	// where it would hide an instance of the same name.
	server   string
	serverAt node
	names    shardedMap[*node]    // by canonical name; includes the parents of names
	pointers shardedMap[[]dns.RR] // by canonical reverse name
}

// node has the records of one name. A name without records, such as a parent, still exists.
type node struct {
	a, aaaa, srv []dns.RR
	extra        map[string][]dns.RR // addresses of the targets of srv
	explicit     bool                // set explicitly, as a name or a service
	children     int                 // number of direct children
}

func newZone(apex string, reverse []netip.Prefix, servers []netip.Addr) *zone {
	z := &zone{apex: apex, reverse: reverse, server: "ns." + apex}
	z.soa, z.ns = z.soaRecords(apex), z.nsRecords(apex)
	for _, at := range servers {
		a, aaaa := addressRecords(z.server, Target{Addr4: at, Addr6: at})
		z.serverAt.a, z.serverAt.aaaa = append(z.serverAt.a, a...), append(z.serverAt.aaaa, aaaa...)
	}
	e := mapEditor[*node]{table: &z.names}
	e.set(apex, &node{explicit: true})
	return z
}

func (z *zone) soaRecords(apex string) []dns.RR {
	return []dns.RR{&dns.SOA{
		Hdr: recordHeader(apex, dns.TypeSOA), Ns: z.server, Mbox: "nobody.invalid.", Serial: 1, Refresh: TTL, Retry: TTL, Expire: TTL, Minttl: TTL,
	}}
}

func (z *zone) nsRecords(apex string) []dns.RR {
	return []dns.RR{&dns.NS{Hdr: recordHeader(apex, dns.TypeNS), Ns: z.server}}
}

func (z *zone) glueRecords() []dns.RR { return slices.Concat(z.serverAt.a, z.serverAt.aaaa) }

func recordHeader(name string, kind uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: TTL}
}

// shardedMap is a map split into shards, so that a change copies only one shard.
type shardedMap[V any] [256]map[string]V

var seed = maphash.MakeSeed()

func shardIndex(key string) uint8 { return uint8(maphash.String(seed, key)) }

func (t *shardedMap[V]) get(key string) V { return t[shardIndex(key)][key] }

// mapEditor changes a shardedMap whose shards are shared, by copying them on the first write.
type mapEditor[V any] struct {
	table  *shardedMap[V]
	copied [256]bool // the shard is already a private copy
}

func (e *mapEditor[V]) writableShard(key string) map[string]V {
	i := shardIndex(key)
	if !e.copied[i] {
		e.copied[i] = true
		fresh := make(map[string]V, len(e.table[i])+1)
		maps.Copy(fresh, e.table[i])
		e.table[i] = fresh
	}
	return e.table[i]
}

func (e *mapEditor[V]) get(key string) V    { return e.table.get(key) }
func (e *mapEditor[V]) set(key string, v V) { e.writableShard(key)[key] = v }
func (e *mapEditor[V]) remove(key string)   { delete(e.writableShard(key), key) }
