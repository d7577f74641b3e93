services:
  web:
   image: a
  - b
