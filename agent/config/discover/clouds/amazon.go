package clouds

import (
	"context"
	"fmt"
	"log"
	"net/url"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"lictor/internal/text/plural"
)

// amazon finds machines of Amazon EC2. It has the same settings as the provider of
// go-discover. Amazon's library finds the credentials and the API, signs the requests, and
// decides when to try again. Its package for EC2 is not used, because compiling it takes a minute and more than a gigabyte of
// memory, and only one kind of request is needed.
type amazon struct{}

const maxAmazonBody = 64 << 20

// reservations is one page of an answer of EC2.
type reservations struct {
	Instances []struct {
		PrivateIP string   `xml:"privateIpAddress"`
		PublicIP  string   `xml:"ipAddress"`
		IPv6      []string `xml:"networkInterfaceSet>item>ipv6AddressesSet>item>ipv6Address"`
	} `xml:"reservationSet>item>instancesSet>item"`
	NextToken string `xml:"nextToken"`
}

// Addrs implements provider.
func (amazon) Addrs(args map[string]string, l *log.Logger) ([]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	region, err := amazonRegion(ctx, args["region"])
	if err != nil {
		return nil, err
	}
	options := []func(*config.LoadOptions) error{config.WithRegion(region)}
	if id, key := args["access_key_id"], args["secret_access_key"]; id != "" && key != "" {
		options = append(options, config.WithCredentialsProvider(credentials.NewStaticCredentialsProvider(id, key, args["session_token"])))
	}
	cfg, err := config.LoadDefaultConfig(ctx, options...)
	if err != nil {
		return nil, fmt.Errorf("find the credentials: %w", err)
	}
	api, err := newEC2(ctx, cfg, args["endpoint"])
	if err != nil {
		return nil, err
	}
	var addrs []string
	for pageToken := ""; ; {
		form := url.Values{
			"Action": {"DescribeInstances"}, "Version": {"2016-11-15"},
			"Filter.1.Name": {"tag:" + args["tag_key"]}, "Filter.1.Value.1": {args["tag_value"]},
			"Filter.2.Name": {"instance-state-name"}, "Filter.2.Value.1": {"running"},
		}
		if pageToken != "" {
			form.Set("NextToken", pageToken)
		}
		found, err := api.describe(ctx, form.Encode())
		if err != nil {
			return nil, fmt.Errorf("list the instances in %s: %w", cfg.Region, err)
		}
		for _, m := range found.Instances {
			instanceAddrs := []string{m.PrivateIP}
			switch args["addr_type"] {
			case "public_v4":
				instanceAddrs = []string{m.PublicIP}
			case "public_v6":
				instanceAddrs = m.IPv6
			}
			for _, addr := range instanceAddrs {
				if addr != "" {
					addrs = append(addrs, addr)
				}
			}
		}
		if pageToken = found.NextToken; pageToken == "" {
			break
		}
	}
	l.Printf("found %s in %s", plural.Count(len(addrs), "address"), cfg.Region)
	return addrs, nil
}
