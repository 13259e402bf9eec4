package ingress

import (
	"fmt"
	"net/http"
	"time"
)

// refuseCrowded also frees the connection for other sites. The server would otherwise wait for the request's body.
func refuseCrowded(w http.ResponseWriter, r *http.Request) {
	if r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close")
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(time.Second)) // fails only on a broken connection
	}
	w.Header().Set("Retry-After", "1")
	http.Error(w, "this site has too many visitors; try again", http.StatusServiceUnavailable)
}

// reportLimit tells Config.OnLimit of a refusal, if its metric label is that of a limit.
func (g *Ingress) reportLimit(label, instance string) {
	if g.cfg.OnLimit == nil {
		return
	}
	var text string
	switch l := g.cfg.Limits; label {
	case refusedConns:
		text = fmt.Sprintf("the ingress's limit of %d connections", l.Conns)
	case refusedConnsOfOne:
		text = fmt.Sprintf("the limit of %d connections from one address", l.ConnsOfOne)
	case refusedRequests:
		text = fmt.Sprintf("their share of the ingress's %d open requests", l.Requests)
	case refusedFlows:
		text = fmt.Sprintf("the ingress's limit of %d UDP flows", l.Flows)
	case refusedFlowsOfOne:
		text = fmt.Sprintf("the limit of %d UDP flows from one address", l.FlowsOfOne)
	default:
		return
	}
	g.cfg.OnLimit(instance, text)
}
