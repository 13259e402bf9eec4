package metrics

import "github.com/formthefog/formation/wg/ingress"

var ingressMetrics = map[string]metricHelp{
	"requests_total": {
		"HTTP requests to sites, by status class. With code=broken, the response ended early; with code=none, the client left before the response.", []string{"code"},
	},
	"retries_total": {"Requests that were retried on another replica.", nil},
	"failed_total":  {"HTTP requests, TCP connections and UDP clients that no replica accepted.", []string{"kind"}},
	"refused_total": {"Requests and connections of clients that the ingress refused.", []string{"reason"}},
	"open":          {"Open client connections, and current clients of UDP ports.", []string{"kind"}},
	"sites":         {"Host names that the ingress serves.", nil},
	"ports":         {"Plain ports that the ingress serves. With state=shut, the port could not be opened.", []string{"state"}},
	"certificates":  {"Certificates that the ingress has for sites.", nil},
	"certificates_missing": {
		"Sites without a certificate. With reason=elsewhere, the name does not resolve to this node; with reason=refused, the log has the cause.", []string{"reason"},
	},
	"certificates_expiry_timestamp_seconds": {"Unix time at which the first certificate expires.", nil},
	"certificates_obtained_total":           {"Certificates obtained, including renewals.", nil},
	"certificates_obtain_failures_total":    {"Failed attempts to obtain a certificate.", nil},
}

// newIngressCollector reads the ingress metrics at each scrape. Labels never contain names or
// addresses, so owners and clients cannot add label values.
func newIngressCollector(stats IngressStats) *collector {
	return &collector{"formd_ingress_", ingressMetrics, func(gauge, count sender) {
		s, held := stats()
		sendEach(count, "requests_total", s.Requests)
		count("retries_total", float64(s.Repeated))
		sendEach(count, "failed_total", s.Failed)
		sendEach(gauge, "open", s.Open)
		gauge("sites", float64(s.Sites))
		gauge("ports", float64(s.Ports), "open")
		gauge("ports", float64(s.Shut), "shut")
		if held != nil {
			s.Refused[ingress.RefusedName] = held.Refused
			count("certificates_obtained_total", float64(held.Obtained))
			count("certificates_obtain_failures_total", float64(held.Failed))
			gauge("certificates", float64(held.Held))
			gauge("certificates_missing", float64(held.Elsewhere), "elsewhere")
			gauge("certificates_missing", float64(held.Missing), "refused")
			if !held.Expires.IsZero() {
				gauge("certificates_expiry_timestamp_seconds", float64(held.Expires.Unix()))
			}
		}
		sendEach(count, "refused_total", s.Refused)
	}}
}
