package clientconfig_test

import (
	"context"
	"log"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/consumer"
)

func Example() {
	config, err := clientconfig.Load("client.properties")
	if err != nil {
		log.Fatal(err)
	}
	defer config.Close()
	options, unused, err := config.ConsumerOptions()
	if err != nil {
		log.Fatal(err)
	}
	log.Println("unused properties:", unused)
	options.GroupID, options.Topics = "billing", []string{"orders"}
	c, err := consumer.New(options)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close(context.Background())
}
