//go:build linux && site

package site

import (
	"context"
	"regexp"
	"strings"

	"lictor/test/harness/manual"
)

// startCurl lets a script call each running server with the line from https.md. Unlike nginx and Prometheus, it keeps no connection, so
// it verifies the servers' certificates again after each change.
func (s *site) startCurl() {
	line := regexp.MustCompile(`(?m)^curl --cacert ca\.pem .*$`).FindString(manual.Read(s.t, "guides/https.md"))
	s.write(s.workstation, "ca.pem", string(s.ca))
	for _, h := range s.servers {
		command := strings.Fields(s.adapt(line, "10.0.0.1", h.ip, "curl ", "curl --fail --silent --show-error --noproxy * "))
		s.addJudge(scripts, func(ctx context.Context) error {
			if !h.agent.Up() {
				return nil
			}
			_, err := output(s.workstation.command(ctx, command...))
			return err
		})
	}
}
