// A NestJS microservice that prints the records of the topic events. NestJS appends "-server" to the name of its group.
//
// Usage: nest.cjs BROKER CLIENT_DIRECTORY.

require('reflect-metadata')
const fs = require('node:fs')
const { Controller, Module } = require('@nestjs/common')
const { NestFactory } = require('@nestjs/core')
const { EventPattern, Transport } = require('@nestjs/microservices')

const [broker, directory] = process.argv.slice(2)
const read = name => fs.readFileSync(`${directory}/${name}`, 'utf8')

class Events {
  handle(value) {
    console.log('handled', value)
  }
}

class Service {}

// TypeScript would write these calls as decorators.
EventPattern('events')(Events.prototype, 'handle', Object.getOwnPropertyDescriptor(Events.prototype, 'handle'))
Controller()(Events)
Module({ controllers: [Events] })(Service)

const mechanism = read('librdkafka.properties').match(/^sasl\.mechanisms?=(.*)$/m)[1].toLowerCase()
const client = {
  clientId: 'nest',
  brokers: [broker],
  ssl: { ca: read('ca.pem') },
  sasl: { mechanism, username: 'nest', password: read('password').trim() },
}
const options = { client, consumer: { groupId: 'nest' }, subscribe: { fromBeginning: true } }
NestFactory.createMicroservice(Service, { transport: Transport.KAFKA, options }).then(service => service.listen())
