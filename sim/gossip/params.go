package gossip

import "time"

// Params are a router's parameters, as in go-libp2p-pubsub.
type Params struct {
	D, Dlo, Dhi, Dscore, Dout int
	Dlazy                     int
	Factor                    float64 // fraction of the peers outside the gossip mesh that get IHAVE
	History, Gossip           int     // heartbeats for which a message is cached, and announced
	Heartbeat, First          time.Duration
	Backoff                   time.Duration // after a PRUNE
	Retransmit                int           // of one message to one peer
	IDontWant                 int           // smallest message that causes IDONTWANT, in bytes; 0: none
	FloodPublish              bool          // to all peers, not to the gossip mesh only
	// Every Ticks heartbeats, if the gossip mesh's median score is below Threshold, the router grafts
	// Grafts peers that score above the median.
	Opportunistic struct {
		Ticks, Grafts int
		Threshold     float64
	}
}

// Production returns the parameters that formd uses (package p2p).
func Production() Params {
	p := Params{
		D: 6, Dlo: 5, Dhi: 12, Dscore: 4, Dout: 2, Dlazy: 6, Factor: 0.25, History: 5, Gossip: 3,
		Heartbeat: time.Second, First: 100 * time.Millisecond, Backoff: time.Minute,
		Retransmit: 3, IDontWant: 1024, FloodPublish: true,
	}
	p.Opportunistic.Ticks, p.Opportunistic.Grafts, p.Opportunistic.Threshold = 60, 2, 0.9
	return p
}

// Nearness returns formd's score for a well-behaved peer at this one-way delay (package p2p).
func Nearness(oneWay time.Duration) float64 {
	return max(0, 1-float64(2*oneWay)/float64(200*time.Millisecond))
}
