package clouds

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/oauth2"
	oauth "golang.org/x/oauth2/google"

	"lictor/internal/text/plural"
)

// google finds machines of Google Cloud. It has the same settings as the provider of
// go-discover. That provider is not used because it links Google's client library, which
// costs every agent 4 MB of memory for two kinds of requests.
type google struct {
	compute string // URL of the API; "" means that of Google
}

const (
	googleCompute  = "https://compute.googleapis.com"
	googleMetadata = "metadata.google.internal"
	googleScope    = "https://www.googleapis.com/auth/compute.readonly"
	maxGoogleBody  = 64 << 20

	// googleMetadataVariable names another metadata server, also for Google's library.
	googleMetadataVariable = "GCE_METADATA_HOST"
)

// machines is one page of the machines of a project, by zone.
type machines struct {
	Items map[string]struct {
		Instances []machine
		Warning   struct{ Code string }
	}
	Unreachables  []string
	NextPageToken string
}

type machine struct {
	NetworkInterfaces []struct{ NetworkIP string }
	Tags              struct{ Items []string }
	Labels            map[string]string
}

// matches reports whether the machine has the tag and the label that a query asks for.
func (m *machine) matches(args map[string]string) bool {
	if tag := args["tag_value"]; tag != "" && !slices.Contains(m.Tags.Items, tag) {
		return false
	}
	if args["label_key"] == "" {
		return true
	}
	value, ok := m.Labels[args["label_key"]]
	return ok && value == args["label_value"]
}

// Addrs implements provider.
func (g *google) Addrs(args map[string]string, l *log.Logger) ([]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	zone, err := regexp.Compile("^(?:" + args["zone_pattern"] + ")$")
	if err != nil {
		return nil, errors.New("zone_pattern is not a regular expression")
	}
	project := args["project_name"]
	if project == "" {
		if project, err = g.project(ctx); err != nil {
			return nil, fmt.Errorf("look up the project: %w", err)
		}
	}
	client, err := googleClient(ctx, args["credentials_file"])
	if err != nil {
		return nil, err
	}
	var addrs, unreachable []string
	for pageToken := ""; ; {
		// Without returnPartialSuccess, the outage of any zone in the world fails the request.
		q := url.Values{"filter": {"status = RUNNING"}, "maxResults": {"500"}, "returnPartialSuccess": {"true"}}
		if pageToken != "" {
			q.Set("pageToken", pageToken)
		}
		requestURL := cmp.Or(g.compute, googleCompute) + "/compute/v1/projects/" + url.PathEscape(project) + "/aggregated/instances?" + q.Encode()
		var found machines
		b, err := get(ctx, client, requestURL)
		if err := cmp.Or(err, json.Unmarshal(b, &found)); err != nil {
			return nil, fmt.Errorf("list the machines of project %q: %w", project, err)
		}
		for name, items := range found.Items {
			if args["zone_pattern"] != "" && !zone.MatchString(strings.TrimPrefix(name, "zones/")) {
				continue
			}
			if items.Warning.Code == "UNREACHABLE" {
				unreachable = append(unreachable, name)
			}
			for _, m := range items.Instances {
				if m.matches(args) && len(m.NetworkInterfaces) > 0 && m.NetworkInterfaces[0].NetworkIP != "" {
					addrs = append(addrs, m.NetworkInterfaces[0].NetworkIP)
				}
			}
		}
		unreachable = append(unreachable, found.Unreachables...)
		if pageToken = found.NextPageToken; pageToken == "" {
			break
		}
	}
	if len(addrs) == 0 && len(unreachable) > 0 {
		slices.Sort(unreachable)
		return nil, fmt.Errorf("no machine of project %q matches, but Google cannot reach %s",
			project, plural.List(slices.Compact(unreachable)))
	}
	slices.Sort(addrs)
	l.Printf("found %s of project %q", plural.Count(len(addrs), "machine"), project)
	return addrs, nil
}

// googleClient returns a client that signs its requests with the credentials in a file,
// or, without a file, with the credentials of this machine.
func googleClient(ctx context.Context, file string) (*http.Client, error) {
	if file == "" {
		return oauth.DefaultClient(ctx, googleScope)
	}
	key, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("credentials_file: %w", err)
	}
	conf, err := oauth.JWTConfigFromJSON(key, googleScope)
	if err != nil {
		return nil, errors.New("credentials_file is not the key of a service account")
	}
	return oauth2.NewClient(ctx, conf.TokenSource(ctx)), nil
}

// project returns the project that this machine belongs to.
func (g *google) project(ctx context.Context) (string, error) {
	b, err := get(ctx, http.DefaultClient,
		"http://"+cmp.Or(os.Getenv(googleMetadataVariable), googleMetadata)+"/computeMetadata/v1/project/project-id")
	return strings.TrimSpace(string(b)), err
}

func get(ctx context.Context, c *http.Client, requestURL string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, requestURL, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Metadata-Flavor", "Google") // the metadata server requires this header
	resp, err := c.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxGoogleBody+1))
	switch {
	case err != nil:
		return nil, err
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("the answer was %s", resp.Status)
	case len(b) > maxGoogleBody:
		return nil, errors.New("the answer is longer than 64 MiB")
	}
	return b, nil
}
