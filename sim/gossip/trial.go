package gossip

import (
	"container/heap"
	"math/rand/v2"
	"slices"
	"time"
)

// Trial is a swarm that only gossips, for comparing the model with real hosts.
type Trial struct {
	Params
	Nodes int
	Edges [][2]int32 // pairs of dialler and target
	// Delay returns the minimum delay of a packet. Jitter is the largest extra delay, as a fraction
	// of that; it is uniform.
	Delay  func(a, b int32) time.Duration
	Jitter float64
	Loss   float64                  // of packets; on a stream it only delays them
	Score  func(a, b int32) float64 // nil: equal scores
	Seed   uint64

	Settle  time.Duration // before the first message
	Publish []Publication // ascending by At
	Rest    time.Duration // after the last
}

// Publication is a message of Size bytes that a node publishes at a time after Settle.
type Publication struct {
	At   time.Duration
	Node int32
	Size int
}

// Result is the outcome of a Trial.
type Result struct {
	// Arrived is the delay of each message at each node: zero at its publisher, and negative if it
	// never arrived.
	Arrived      [][]time.Duration
	Sends        [kinds]uint64 // by Kind, since Settle
	Bytes        [kinds]uint64
	GossipMeshes [][]int32 // at the end
	Degree       float64   // mean size of the gossip meshes
}

// Spread has the median and 99th percentile of the time to reach one node, and all nodes.
type Spread struct {
	One50, One99, All50, All99 time.Duration
	Missing                    int // deliveries that did not happen; they count as instant
}

// Spread summarises all messages and nodes, including the publishers.
func (r Result) Spread() (s Spread) {
	var one, all []time.Duration
	for _, m := range r.Arrived {
		for _, d := range m {
			if d < 0 {
				s.Missing++
			}
		}
		one, all = append(one, m...), append(all, slices.Max(m))
	}
	slices.Sort(one)
	slices.Sort(all)
	at := func(l []time.Duration, p float64) time.Duration { return l[int(p*float64(len(l)-1))] }
	s.One50, s.One99, s.All50, s.All99 = at(one, 0.5), at(one, 0.99), at(all, 0.5), at(all, 0.99)
	return s
}

// PerNode returns the packets of a kind per node and message.
func (r Result) PerNode(k Kind) float64 {
	return float64(r.Sends[k]) / float64(len(r.Arrived)) / float64(len(r.Arrived[0]))
}

type trial struct {
	*Trial
	routers *Routers
	rng     *rand.Rand
	now     time.Duration
	seq     uint64
	queue   arrivalQueue
	res     Result
}

// Run simulates the trial.
func (t Trial) Run() Result {
	r := &trial{Trial: &t, rng: rand.New(rand.NewPCG(t.Seed, 0x747269616c))}
	r.routers = New(t.Params, r, t.Score)
	for i := range t.Nodes {
		r.routers.Add(rand.New(rand.NewPCG(t.Seed, uint64(i))))
	}
	for i := range t.Nodes {
		r.routers.Up(0, int32(i))
	}
	for _, e := range t.Edges {
		r.routers.Connect(0, e[0], e[1])
	}
	r.runUntil(t.Settle)
	r.res.Sends, r.res.Bytes = [kinds]uint64{}, [kinds]uint64{}
	for i, p := range t.Publish {
		r.runUntil(t.Settle + p.At)
		there := slices.Repeat([]time.Duration{-1}, t.Nodes)
		there[p.Node] = 0
		r.res.Arrived = append(r.res.Arrived, there)
		r.routers.Publish(r.now, p.Node, &Message{Load: published{i, r.now}, Size: p.Size})
	}
	r.runUntil(r.now + t.Rest)
	for i := range t.Nodes {
		r.res.GossipMeshes = append(r.res.GossipMeshes, r.routers.GossipMeshOf(int32(i)))
		r.res.Degree += float64(len(r.res.GossipMeshes[i])) / float64(t.Nodes)
	}
	return r.res
}

// published is a message's number and time of publication.
type published struct {
	i  int
	at time.Duration
}

func (t *trial) runUntil(end time.Duration) {
	for len(t.queue) > 0 && t.queue[0].at <= end {
		e := heap.Pop(&t.queue).(arrival)
		t.now = e.at
		t.routers.Handle(t.now, e.p)
	}
	t.now = end
}

func (t *trial) Send(p Packet, size int) (time.Duration, bool) {
	t.res.Sends[p.Kind]++
	t.res.Bytes[p.Kind] += uint64(size)
	least := t.Delay(p.From, p.To)
	way := func() time.Duration { return least + time.Duration(t.Jitter*t.rng.Float64()*float64(least)) }
	d := way()
	for wait := Retry(least); t.rng.Float64() < t.Loss; wait *= 2 {
		d += wait
	}
	return t.now + d, true
}

func (t *trial) At(at time.Duration, p Packet) {
	t.seq++
	heap.Push(&t.queue, arrival{at, t.seq, p})
}

func (t *trial) Deliver(from, to int32, m *Message) bool {
	p := m.Load.(published)
	t.res.Arrived[p.i][to] = t.now - p.at
	return true
}

func (t *trial) Near(a, b int32) time.Duration { return t.Delay(a, b) }

// Retry returns QUIC's retransmission timeout (RFC 9002, 6.2.1): a round trip, a small variance,
// and the maximum acknowledgement delay. It doubles with each further loss.
func Retry(oneWay time.Duration) time.Duration {
	return 2*oneWay + oneWay/2 + 25*time.Millisecond
}

type arrival struct {
	at  time.Duration
	seq uint64
	p   Packet
}

type arrivalQueue []arrival

func (q arrivalQueue) Len() int { return len(q) }
func (q arrivalQueue) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].seq < q[j].seq
}
func (q arrivalQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *arrivalQueue) Push(x any)   { *q = append(*q, x.(arrival)) }
func (q *arrivalQueue) Pop() any {
	old := *q
	last := old[len(old)-1]
	*q = old[:len(old)-1]
	return last
}
