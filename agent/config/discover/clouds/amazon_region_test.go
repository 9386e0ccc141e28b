package clouds

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"testing"
)

// The stand-in is the metadata server of a task and of an instance. It is also EC2, and lists the region of a request as an address.
func TestRegionOfAmazon(t *testing.T) {
	const taskARN = "arn:aws:ecs:task-1:123456789012:task/main/1"
	for _, row := range []struct{ name, query, arn, instance, sdk, want string }{
		{"the query comes first", "region=query-1", taskARN, "instance-1", "sdk-1", "query-1"},
		{"then the task", "", taskARN, "instance-1", "sdk-1", "task-1"},
		{"then the instance", "", "", "instance-1", "sdk-1", "instance-1"},
		{"a task without a region", "", "1", "instance-1", "sdk-1", "instance-1"},
		{"outside of Amazon", "", "", "", "sdk-1", "sdk-1"},
		{"no region", "", "", "", "", ""},
	} {
		t.Run(row.name, func(t *testing.T) {
			standIn := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch {
				case r.URL.Path == "/v4/task":
					fmt.Fprintf(w, `{"TaskARN": %q}`, row.arn)
				case r.URL.Path == "/latest/dynamic/instance-identity/document" && row.instance != "":
					fmt.Fprintf(w, `{"region": %q}`, row.instance)
				case r.Method == http.MethodPost:
					region := regexp.MustCompile(`([^/]*)/ec2/`).FindStringSubmatch(r.Header.Get("Authorization"))[1]
					fmt.Fprintf(w, `<r><reservationSet><item><instancesSet><item><privateIpAddress>%s</privateIpAddress></item>
						</instancesSet></item></reservationSet></r>`, region)
				default:
					http.NotFound(w, r)
				}
			}))
			defer standIn.Close()
			for key, value := range map[string]string{
				"AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull, "AWS_REGION": row.sdk, "AWS_DEFAULT_REGION": "",
				"AWS_EC2_METADATA_SERVICE_ENDPOINT": standIn.URL, "AWS_EC2_METADATA_DISABLED": "", "ECS_CONTAINER_METADATA_URI_V4": "",
			} {
				t.Setenv(key, value)
			}
			if row.arn != "" {
				t.Setenv("ECS_CONTAINER_METADATA_URI_V4", standIn.URL+"/v4")
			}
			f, _ := finder(t, "provider=aws tag_key=a access_key_id=example secret_access_key=a-long-example-secret endpoint="+standIn.URL+" "+row.query)
			got, err := f.Addrs(t.Context())
			if (err != nil) != (row.want == "") || err == nil && !slices.Equal(got, []string{row.want}) {
				t.Errorf("searched in %q, want %q: %v", got, row.want, err)
			}
		})
	}
}
