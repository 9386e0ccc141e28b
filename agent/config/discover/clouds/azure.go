package clouds

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"os"
	"strconv"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/arm"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/runtime"
	"github.com/Azure/azure-sdk-for-go/sdk/azidentity"

	"lictor/internal/text/plural"
)

// azure finds machines of Microsoft Azure. It has the same settings as the provider of
// go-discover. Microsoft's library finds the credentials, and decides when to try again. Its package
// for networks is not used, because compiling it takes more than half a minute, and only two lists are needed.
type azure struct {
	transport http.RoundTripper // nil means the library's transport
}

// networkInterfaces is one page of an answer of Azure.
type networkInterfaces struct {
	Value []struct {
		Tags       map[string]string
		Properties struct {
			IPConfigurations []struct {
				Properties struct{ PrivateIPAddress string }
			}
		}
	}
	NextLink string
}

// Addrs implements provider.
func (a azure) Addrs(args map[string]string, l *log.Logger) ([]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	subscription := argOrEnv(args, "subscription_id", "ARM_SUBSCRIPTION_ID")
	tag, value, group, scaleSet := args["tag_name"], args["tag_value"], args["resource_group"], args["vm_scale_set"]
	path := "/subscriptions/" + url.PathEscape(subscription)
	switch {
	case subscription == "":
		return nil, errors.New("subscription_id is missing: set it, or the environment variable ARM_SUBSCRIPTION_ID")
	case tag != "" && value != "" && group == "" && scaleSet == "":
		path += "/providers/Microsoft.Network/networkInterfaces?api-version=2022-01-01"
	case tag == "" && value == "" && group != "" && scaleSet != "":
		path += "/resourceGroups/" + url.PathEscape(group) + "/providers/microsoft.Compute/virtualMachineScaleSets/" + url.PathEscape(scaleSet) +
			"/networkInterfaces?api-version=2018-10-01"
	default:
		return nil, errors.New("set either tag_name and tag_value, or resource_group and vm_scale_set")
	}
	client, err := a.client(args)
	if err != nil {
		return nil, fmt.Errorf("find the credentials: %w", err)
	}
	var addrs []string
	interfaces := 0
	for pageURL := client.Endpoint() + path; pageURL != ""; {
		page, err := listInterfaces(ctx, client, pageURL)
		if err != nil {
			return nil, fmt.Errorf("list the network interfaces: %w", err)
		}
		for _, nic := range page.Value {
			for _, ip := range nic.Properties.IPConfigurations {
				selected := tag == "" || nic.Tags[tag] == value // without a tag, the list has only the scale set
				if addr := ip.Properties.PrivateIPAddress; addr != "" && selected {
					addrs = append(addrs, addr)
				}
			}
		}
		interfaces += len(page.Value)
		pageURL = page.NextLink
	}
	if interfaces == 0 {
		return nil, errors.New("there are no interfaces, or the credentials may not read them")
	}
	l.Printf("found %s", plural.Count(len(addrs), "address"))
	return addrs, nil
}

// client returns a client with the credentials in the settings or, without them, with those of this machine.
func (a azure) client(args map[string]string) (_ *arm.Client, err error) {
	var options azcore.ClientOptions
	optIn, _ := strconv.ParseBool(argOrEnv(args, "msft_telemetry_opt_in", "OPT_IN_MSFT_TELEMETRY"))
	options.Telemetry.Disabled = !optIn
	if a.transport != nil {
		options.Transport = &http.Client{Transport: a.transport}
	}
	tenant, id := argOrEnv(args, "tenant_id", "ARM_TENANT_ID"), argOrEnv(args, "client_id", "ARM_CLIENT_ID")
	var credential azcore.TokenCredential
	if secret := argOrEnv(args, "secret_access_key", "ARM_CLIENT_SECRET"); tenant != "" && id != "" && secret != "" {
		credential, err = azidentity.NewClientSecretCredential(tenant, id, secret,
			&azidentity.ClientSecretCredentialOptions{ClientOptions: options})
	} else {
		credential, err = azidentity.NewDefaultAzureCredential(&azidentity.DefaultAzureCredentialOptions{ClientOptions: options})
	}
	if err != nil {
		return nil, err
	}
	return arm.NewClient("lictor", "v1.0.0", credential, &arm.ClientOptions{ClientOptions: options})
}

func listInterfaces(ctx context.Context, client *arm.Client, pageURL string) (*networkInterfaces, error) {
	req, err := runtime.NewRequest(ctx, http.MethodGet, pageURL)
	if err != nil {
		return nil, err
	}
	req.Raw().Header.Set("Accept", "application/json")
	resp, err := client.Pipeline().Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		return nil, runtime.NewResponseError(resp)
	}
	var page networkInterfaces
	return &page, runtime.UnmarshalAsJSON(resp, &page)
}

// argOrEnv returns a setting of a query, or an environment variable if the query does not have it.
func argOrEnv(args map[string]string, key, variable string) string {
	if value, ok := args[key]; ok {
		return value
	}
	return os.Getenv(variable)
}
