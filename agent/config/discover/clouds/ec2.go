package clouds

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"lictor/agent/config/awsapi"
)

// This file is a minimal client of Amazon EC2, for the one request that cloud auto-join needs. The EC2 client of the AWS SDK
// is not used because of its size: compiling it takes a minute and more than a gigabyte of memory, and the linker would keep
// its hundreds of calls in the program.

// ec2 is a client of Amazon EC2. The settings of the AWS tools, such as AWS_MAX_ATTEMPTS and AWS_CA_BUNDLE, also apply to it.
// It borrows these settings from the SDK's client of another service, STS (Security Token Service). The program has the
// package of STS anyway, because the SDK needs it to get credentials.
type ec2 struct {
	sts.Options
	url string
}

// newEC2 returns a client of the API at url. If url is "", the endpoint is derived from the settings.
func newEC2(ctx context.Context, cfg aws.Config, url string) (*ec2, error) {
	c := &ec2{Options: sts.NewFromConfig(cfg).Options(), url: url}
	if c.url == "" {
		c.url = awsapi.ConfiguredURL(ctx, cfg, "EC2")
	}
	if c.url != "" {
		return c, nil
	}
	if c.Region == "" {
		return nil, errors.New("the region is not known: set region=")
	}
	// The host names of STS and EC2 follow the same rules, and differ only in the first word. So ask the resolver of STS, and
	// replace "sts" with "ec2".
	endpoint, err := c.EndpointResolverV2.ResolveEndpoint(ctx, sts.EndpointParameters{
		Region:       &c.Region,
		UseFIPS:      aws.Bool(c.EndpointOptions.UseFIPSEndpoint == aws.FIPSEndpointStateEnabled),
		UseDualStack: aws.Bool(c.EndpointOptions.UseDualStackEndpoint == aws.DualStackEndpointStateEnabled),
	})
	if err != nil {
		return nil, fmt.Errorf("find the API of region %q: %w", c.Region, err)
	}
	c.url = "https://ec2" + strings.TrimPrefix(endpoint.URI.Host, "sts")
	return c, nil
}

// ec2Error is an error response of EC2. Its methods tell the AWS SDK whether to retry.
type ec2Error struct {
	status        int
	code, message string
}

func (e *ec2Error) Error() string {
	return fmt.Sprintf("the answer was %d %s: %s %s", e.status, http.StatusText(e.status), e.code, e.message)
}
func (e *ec2Error) HTTPStatusCode() int { return e.status }
func (e *ec2Error) ErrorCode() string   { return e.code }

// describe returns one page of machines. form is the encoded DescribeInstances request. If the API is busy, or limits the rate
// of requests, describe waits and tries again.
func (c *ec2) describe(ctx context.Context, form string) (found *reservations, err error) {
	err = awsapi.Retry(ctx, c.Retryer, func() (err error) {
		found, err = c.send(ctx, form)
		return err
	})
	return found, err
}

// send sends a signed request and returns the answer.
func (c *ec2) send(ctx context.Context, form string) (*reservations, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSuffix(c.url, "/")+"/", strings.NewReader(form))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	creds, err := c.Credentials.Retrieve(ctx)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256([]byte(form))
	if err := v4.NewSigner().SignHTTP(ctx, creds, req, hex.EncodeToString(sum[:]), "ec2", c.Region, time.Now()); err != nil {
		return nil, err
	}
	resp, err := c.HTTPClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body := io.LimitReader(resp.Body, maxAmazonBody)
	if resp.StatusCode != http.StatusOK {
		var failure struct {
			Code    string `xml:"Errors>Error>Code"`
			Message string `xml:"Errors>Error>Message"`
		}
		_ = xml.NewDecoder(body).Decode(&failure) // the status is enough if there is no message
		return nil, &ec2Error{resp.StatusCode, failure.Code, failure.Message}
	}
	var found reservations
	return &found, xml.NewDecoder(body).Decode(&found)
}
