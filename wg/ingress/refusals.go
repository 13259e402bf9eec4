package ingress

import "fmt"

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
