// Package guestreport asks the processor of an SEV-SNP guest for a report, through Linux's
// configfs-tsm. It does not verify the report.
package guestreport

import (
	"fmt"
	"strings"

	"github.com/google/go-configfs-tsm/configfs/configfsi"
	"github.com/google/go-configfs-tsm/configfs/linuxtsm"
	"github.com/google/go-configfs-tsm/report"
)

// Report returns a report at VMPL 0 whose REPORT_DATA is data. The module sev-guest must be loaded,
// and configfs must be mounted on /sys/kernel/config.
func Report(data [64]byte) ([]byte, error) {
	client, err := linuxtsm.MakeClient()
	if err != nil {
		return nil, fmt.Errorf("this guest's kernel offers no reports of the processor: %w", err)
	}
	return request(client, data)
}

func request(client configfsi.Client, data [64]byte) ([]byte, error) {
	response, err := report.Get(client, &report.Request{InBlob: data[:], Privilege: &report.Privilege{Level: 0}})
	if err != nil {
		return nil, fmt.Errorf("the processor gave no report: %w", err)
	}
	if provider := strings.TrimSpace(response.Provider); provider != "sev_guest" {
		return nil, fmt.Errorf("the report comes from %q, but only SEV-SNP is supported", provider)
	}
	return response.OutBlob, nil
}
